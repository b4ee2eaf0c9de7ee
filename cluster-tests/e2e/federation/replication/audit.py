"""Plants differences in a copy under load, which `AUDIT SOURCE` must find and repair."""

import argparse
import time
from collections.abc import Iterator
from contextlib import contextmanager

from ..servers import Node, Postgres, until
from .copy_rate import fill
from .sources import LONG_SECONDS, LONG_STATEMENTS, connected_node, wait_for


@contextmanager
def _updating(postgres: Postgres, rows: int) -> Iterator[None]:
    """Updates rows with even keys, which leaves the odd ones for planted differences."""
    script = postgres.folder / "updates.sql"
    script.write_text(f"""\\set id 2 * random(1, {rows // 2})
        UPDATE shop.orders SET quantity = quantity + 1000 WHERE id = :id;""")
    words = ["--no-vacuum", f"--file={script}", "--rate=200", f"--time={LONG_SECONDS}"]
    with postgres.pgbench(*words) as load:
        try:
            updated = "SELECT 1 FROM shop.orders WHERE quantity >= 1000 LIMIT 1"
            until(lambda: postgres.sql(updated) != [])
            yield
            assert load.poll() is None, "the load has ended before the audits"
        finally:
            load.terminate()


def _audit(node: Node, rows: int, verdict: str, clauses: str = "") -> float:
    """Returns the seconds of an audit, in which at most one of several ranges may differ."""
    started = time.monotonic()
    [result] = node.sql(f"AUDIT SOURCE shop {clauses}")
    _, _, counted, ranges, differing, found = result
    assert (counted, differing, found) == (rows, int(verdict != "equal"), verdict), result
    assert ranges > 1, result
    return time.monotonic() - started


def run(rows: int) -> str:
    key = rows // 2 | 1
    repair = "TABLE orders WITH (repair = true)"
    with Postgres() as postgres, connected_node(postgres, LONG_STATEMENTS) as node:
        fill(postgres, rows)
        # Only a source of one table lets clients write to its copy.
        node.sql("""CREATE SCHEMA shop;
            CREATE FOREIGN TABLE far SERVER pg OPTIONS (schema_name 'shop', table_name 'orders');
            CREATE SOURCE shop FROM far INTO shop.orders""")
        wait_for(node, "shop", seconds=LONG_SECONDS)
        with _updating(postgres, rows):
            node.sql(f"UPDATE shop.orders SET price = price + 0.01 WHERE id = {key}")
            finding = _audit(node, rows, "differs")
            repairing = _audit(node, rows, "repaired", repair)

            # A missing row, and one beyond the last key.
            node.sql("DELETE FROM shop.orders WHERE id = 1")
            _audit(node, rows, "repaired", repair)
            node.sql(f"INSERT INTO shop.orders (id) VALUES ({rows + 1})")
            _audit(node, rows, "repaired", repair)

            planted = f"SELECT * FROM shop.orders WHERE id IN (1, {key}, {rows + 1}) ORDER BY id"
            assert node.sql(planted) == postgres.sql(planted), node.sql(planted)
            _audit(node, rows, "equal")
        copies = node.sql("SELECT copies FROM system.source_tables")
        assert copies == [(1,)], f"a repair has copied the whole table: {copies}"
    return f"one difference in {rows:,} rows: found in {finding:.1f} s, mended in {repairing:.1f} s"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=10_000_000)
    print(run(parser.parse_args().rows))


if __name__ == "__main__":
    main()
