"""Runs pgbench's TPC-B-like script on a node and on PostgreSQL in turn, and prints the rates.

Both sync each commit to the disk that has the temporary directory.
"""

import argparse
import re
import statistics
import subprocess

from clients.reference_server import programs
from federation.servers import Database, Node, Postgres

#: The history has no key, which makes it a stream.
SCHEMA = """CREATE TABLE pgbench_branches (bid INT PRIMARY KEY, bbalance INT, filler TEXT);
    CREATE TABLE pgbench_tellers (tid INT PRIMARY KEY, bid INT, tbalance INT, filler TEXT);
    CREATE TABLE pgbench_accounts (aid INT PRIMARY KEY, bid INT, abalance INT, filler TEXT);
    CREATE TABLE pgbench_history
        (tid INT, bid INT, aid INT, delta INT, mtime TIMESTAMP, filler TEXT)"""
SUMS = """SELECT count(*), sum(delta), (SELECT sum(abalance) FROM pgbench_accounts),
    (SELECT sum(tbalance) FROM pgbench_tellers), (SELECT sum(bbalance) FROM pgbench_branches)
    FROM pgbench_history"""


def fill(server: Database, scale: int) -> None:
    server.sql(SCHEMA)
    for branch in range(1, scale + 1):
        server.sql(f"INSERT INTO pgbench_branches VALUES ({branch}, 0, NULL)")
        for name, count, filler in [("tellers", 10, 0), ("accounts", 100_000, 84)]:
            server.sql(f"""INSERT INTO pgbench_{name} SELECT i, {branch}, 0, repeat(' ', {filler})
                FROM generate_series({(branch - 1) * count + 1}, {branch * count}) AS g (i)""")


def run(server: Database, clients: int, protocol: str, extent: str) -> float:
    """Returns the rate. No transaction may fail, and the four sums must agree."""
    [(before, *_)] = server.sql(SUMS)
    command = [f"{programs()}/pgbench", "--host=127.0.0.1", f"--port={server.port}"]
    command += ["--username=postgres", "--builtin=tpcb-like", "--no-vacuum", "--max-tries=100"]
    command += [f"--client={clients}", f"--protocol={protocol}", extent, "postgres"]
    environment = {"PGPASSWORD": server.login.get("password", "")}
    done = subprocess.run(command, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    assert "number of failed transactions: 0 " in done.stdout, done.stdout

    [processed] = re.findall(r"actually processed: (\d+)", done.stdout)
    [(after, *sums)] = server.sql(SUMS)
    assert after - before == int(processed), f"{after - before} rows for {processed} transactions"
    assert len(set(sums)) == 1, f"the sums differ: {sums}"
    return float(re.findall(r"tps = ([\d.]+)", done.stdout)[0])


def _summary(rates: list[float]) -> str:
    return f"{statistics.median(rates):,.0f} ({min(rates):,.0f} to {max(rates):,.0f})"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=int, default=10, help="of each run")
    parser.add_argument("--scale", type=int, default=1)
    parser.add_argument("--protocol", choices=["simple", "extended", "prepared"], default="simple")
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--clients", type=int, nargs="+", default=[1, 16])
    options = parser.parse_args()

    with Node() as node, Postgres(fsync="on", wal_level="replica") as postgres:
        fill(node, options.scale)
        fill(postgres, options.scale)
        postgres.sql("VACUUM ANALYZE")
        print("| clients | Alluvium, per second | PostgreSQL | ratio |\n|---|---|---|---|")
        for clients in options.clients:
            ours = []
            theirs = []
            for _ in range(options.runs):
                ours.append(run(node, clients, options.protocol, f"--time={options.seconds}"))
                theirs.append(run(postgres, clients, options.protocol, f"--time={options.seconds}"))
            ratio = statistics.median(ours) / statistics.median(theirs)
            print(f"| {clients} | {_summary(ours)} | {_summary(theirs)} | {ratio:.2f} |")


if __name__ == "__main__":
    main()
