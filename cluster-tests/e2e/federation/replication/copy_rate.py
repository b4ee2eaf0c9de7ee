"""Times the first copy of a table and `COPY TO` from the same server, in turn."""

import argparse
import statistics
import subprocess
import time

from clients.reference_server import programs

from ..servers import PASSWORD, Postgres
from .sources import LONG_SECONDS, LONG_STATEMENTS, connected_node, creation, wait_for


def fill(postgres: Postgres, rows: int) -> None:
    postgres.sql(f"""CREATE SCHEMA shop; CREATE TABLE shop.orders AS
        SELECT i::bigint AS id, i % 1000 AS quantity, (i % 99991 / 100.0)::numeric(9, 2) AS price,
            to_timestamp(1700000000 + i) AS placed, md5(i::text) AS note
        FROM generate_series(1, {rows}) i;
        ALTER TABLE shop.orders ADD PRIMARY KEY (id)""")
    postgres.sql("VACUUM (FREEZE, ANALYZE) shop.orders")


def _time_copy_to(postgres: Postgres) -> float:
    """Returns the seconds that psql takes to receive the rows as text and discard them."""
    command = [f"{programs()}/psql", "--no-psqlrc", "--host=127.0.0.1", f"--port={postgres.port}"]
    command += ["--username=postgres", "--command=COPY shop.orders TO STDOUT"]
    started = time.monotonic()
    subprocess.run(command, env={"PGPASSWORD": PASSWORD}, stdout=subprocess.DEVNULL, check=True)
    return time.monotonic() - started


def _time_source(postgres: Postgres) -> float:
    """Returns the seconds from `CREATE SOURCE` on a new node until the rows can be read."""
    with connected_node(postgres, LONG_STATEMENTS) as node:
        started = time.monotonic()
        node.sql(creation("shop"))
        wait_for(node, "shop", seconds=LONG_SECONDS)
        seconds = time.monotonic() - started
        query = "SELECT count(*), sum(quantity), sum(price), max(placed) FROM shop.orders"
        assert node.sql(query) == postgres.sql(query), "the copy differs"
        node.sql("DROP SOURCE shop")
        return seconds


def _summary(rates: list[float]) -> str:
    return f"{statistics.median(rates):,.0f} ({min(rates):,.0f} to {max(rates):,.0f})"


def run(rows: int, runs: int) -> str:
    ours = []
    theirs = []
    with Postgres(DateStyle="ISO", TimeZone="UTC") as postgres:
        fill(postgres, rows)
        for _ in range(runs):
            theirs.append(rows / _time_copy_to(postgres))
            ours.append(rows / _time_source(postgres))
    ratio = statistics.median(ours) / statistics.median(theirs)
    return f"rows a second: source {_summary(ours)}, COPY TO {_summary(theirs)}; ratio {ratio:.2f}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=2_000_000)
    parser.add_argument("--runs", type=int, default=5)
    print(run(**vars(parser.parse_args())))


if __name__ == "__main__":
    main()
