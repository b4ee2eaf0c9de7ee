"""A join, a sum and the top 3 of each category, maintained batch by batch, beside Pathway."""

import queue
import random
import statistics
import threading
import time
from collections import Counter, defaultdict
from typing import Any

from local_nodes import REPETITIONS, Node, cluster, head, row

PRODUCTS, CATEGORIES = 10_000, 100
BATCHES, BATCH_ROWS = 20, 1_000
VIEW = """CREATE MATERIALIZED VIEW best AS SELECT category, total, product FROM (
    SELECT *, row_number() OVER (PARTITION BY category ORDER BY total DESC, product DESC) AS place
    FROM (SELECT category, product, sum(amount) AS total FROM sales JOIN products USING (product)
          GROUP BY category, product) totals) ranked WHERE place <= 3"""

#: Each has a product and an amount.
Sales = list[tuple[int, int]]
#: Each has a category, a total and a product.
Best = set[tuple[int, int, int]]


class Pathway:
    """The dataflow in a thread of this process. Neither its input nor its state is durable."""

    def __init__(self) -> None:
        import pathway as pw  # noqa: PLC0415 - Only this benchmark needs it.

        # Without a key and a server, Pathway sends no telemetry.
        pw.set_license_key(None)
        pw.set_monitoring_config(server_endpoint=None)
        self.batches = batches = queue.Queue[Sales]()
        self.done = threading.Semaphore(0)
        self.rows: Counter[tuple[int, int, int]] = Counter()

        class Source(pw.io.python.ConnectorSubject):  # type: ignore[misc]
            def run(self) -> None:
                while batch := batches.get():
                    for product, amount in batch:
                        self.next(product=product, amount=amount)
                    self.commit()

        products = pw.debug.table_from_rows(
            pw.schema_from_types(product=int, category=int),
            [(product, product % CATEGORIES) for product in range(PRODUCTS)],
        )
        schema = pw.schema_from_types(product=int, amount=int)
        sales = pw.io.python.read(Source(), schema=schema, autocommit_duration_ms=None)
        joined = sales.join(products, sales.product == products.product)
        rows = joined.select(products.category, sales.product, sales.amount)
        this = pw.this
        totals = rows.groupby(this.category, this.product).reduce(
            this.category, this.product, total=pw.reducers.sum(this.amount)
        )
        ranked = totals.groupby(this.category).reduce(
            this.category, all=pw.reducers.sorted_tuple(pw.make_tuple(this.total, this.product))
        )
        best = ranked.select(
            this.category, top=pw.make_tuple(*(this.all.get(-place) for place in (1, 2, 3)))
        )
        pw.io.subscribe(best, self._change, on_time_end=lambda _: self.done.release())
        options = {"monitoring_level": pw.MonitoringLevel.NONE, "default_logging": False}
        self.thread = threading.Thread(target=pw.run, kwargs=options, daemon=True)
        self.thread.start()

    def _change(self, row: dict[str, Any], is_addition: bool, **_: object) -> None:
        for total, product in filter(None, row["top"]):
            self.rows[row["category"], total, product] += 1 if is_addition else -1

    def cpu_seconds(self, batches: list[Sales]) -> float:
        """Applies batches one by one."""
        before = time.process_time()
        for batch in batches:
            self.batches.put(batch)
            assert self.done.acquire(timeout=60)
        return time.process_time() - before

    def finish(self) -> Best:
        """Ends the dataflow, and returns its rows."""
        self.batches.put([])
        self.thread.join()
        return set(+self.rows)


def usage(node: Node, batches: list[Sales]) -> list[float]:
    """Appends batches one by one, and reads the view after each."""
    before = node.usage()
    for batch in batches:
        with node.session.cursor().copy("COPY sales FROM STDIN") as copy:
            copy.write("".join(f"{product}\t{amount}\n" for product, amount in batch))
        node.sql("SELECT * FROM best LIMIT 1")
    return [end - start for start, end in zip(before, node.usage(), strict=True)]


def brute_force(sales: Sales) -> Best:
    """Computes the rows of the view."""
    totals: Counter[int] = Counter()
    for product, amount in sales:
        totals[product] += amount
    categories = defaultdict(list)
    for product, total in totals.items():
        categories[product % CATEGORIES].append((product % CATEGORIES, total, product))
    return {best for rows in categories.values() for best in sorted(rows)[-3:]}


def run(binary: str) -> None:
    """Prints the CPU time of one batch on both systems. The first run only warms them up."""
    draw = random.Random(3).randrange
    peer = Pathway()
    sales: Sales = []
    runs = []
    with cluster(binary, 1) as [node]:
        node.sql("CREATE STREAM sales (product BIGINT, amount BIGINT)")
        node.sql("CREATE TABLE products (product BIGINT PRIMARY KEY, category BIGINT)")
        node.sql(f"INSERT INTO products SELECT n, n % {CATEGORIES} FROM range({PRODUCTS}) g (n)")
        node.sql(VIEW)
        for _ in range(1 + REPETITIONS):
            batches = [
                [(draw(PRODUCTS), draw(1_000)) for _ in range(BATCH_ROWS)] for _ in range(BATCHES)
            ]
            sales.extend(sale for batch in batches for sale in batch)
            runs.append([*usage(node, batches), peer.cpu_seconds(batches)])
        assert set(node.sql("TABLE best")) == peer.finish() == brute_force(sales)
    medians = (statistics.median(each) / BATCHES for each in zip(*runs[1:], strict=True))
    own, switches, written, other = medians
    times = ["Alluvium, CPU ms", "Pathway, CPU ms", "ratio"]
    head("rows in a batch", *times, "Alluvium's context switches", "bytes written")
    row(f"{BATCH_ROWS:,}", own * 1e3, other * 1e3, own / other, round(switches), round(written))
