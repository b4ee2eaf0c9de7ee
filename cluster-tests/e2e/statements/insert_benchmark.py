"""Times one INSERT of many rows of 16 literals, on Alluvium and on PostgreSQL.

Both servers flush each commit. A time is the median of five statements into a new table.
"""

import statistics
import time
import uuid

from federation.servers import Database, Node, Postgres

ROW_COUNTS = [1_500, 6_000, 24_000]
RUNS = 5
COLUMNS = """customer bigint, quantity int, kind smallint, price numeric(10, 2), tax numeric(10, 2),
    weight float8, is_paid boolean, sku text, city text, note text, coupon text, due date,
    placed timestamptz, token uuid, extra jsonb"""


def row(n: int) -> str:
    return (
        f"({n}, {n * 7919}, {n % 50}, {n % 3}, {n % 900}.95, 0.{n % 100}, {n % 40}.5, "
        f"{n % 2 == 0}, 'sku-{n % 997}', 'Basel', 'it''s order {n}', NULL, "
        f"'2025-03-{n % 28 + 1:02}', '2025-02-01 10:{n % 60:02}:00+00', '{uuid.UUID(int=n)}', "
        f"""'{{"gift": {n % 2}}}')"""
    )


def milliseconds(server: Database, key: str, count: int) -> float:
    times = []
    with server.connect() as session:
        session.execute(f"CREATE TABLE orders (id bigint {key}, {COLUMNS})")
        for run in range(RUNS):
            rows = ", ".join(row(run * count + n) for n in range(count))
            statement = f'INSERT INTO "orders" VALUES {rows}'.encode()
            start = time.perf_counter()
            session.execute(statement)
            times.append(time.perf_counter() - start)
        assert session.execute("SELECT count(*) FROM orders").fetchone() == (RUNS * count,)
        session.execute("DROP TABLE orders")
    return 1_000 * statistics.median(times)


def main() -> None:
    print("| key | rows | Alluvium, ms | PostgreSQL, ms | ratio |\n|---|---|---|---|---|")
    with Node() as node, Postgres(fsync="on", wal_level="replica") as postgres:
        for key in ("PRIMARY KEY", ""):
            for count in ROW_COUNTS:
                ours, theirs = (milliseconds(server, key, count) for server in (node, postgres))
                times = f"{ours:.0f} | {theirs:.0f} | {ours / theirs:.2f}"
                print(f"| {key or 'none'} | {count} | {times} |", flush=True)


if __name__ == "__main__":
    main()
