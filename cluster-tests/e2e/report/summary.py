"""Derives the README's figures, and the targets that are not met, from the tables."""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from .markdown import Table, figure, span

Tables = Mapping[str, Table]


@dataclass
class Target:
    """A bound that each of some figures should keep."""

    measure: str
    figures: list[float]
    least: float | None = None
    most: float | None = None

    def is_met(self) -> bool:
        is_too_low = self.least is not None and min(self.figures) < self.least
        is_too_high = self.most is not None and max(self.figures) > self.most
        return not (is_too_low or is_too_high)

    def row(self) -> list[str]:
        bound = f"at most {self.most:g}" if self.least is None else f"at least {self.least:g}"
        return [self.measure, bound, span(self.figures, 2 if min(self.figures) < 5 else 1)]


def _bulk_ratio(tables: Tables) -> float:
    """Returns the rate of one node over that of the faster peer."""
    return min(tables["bulk"].figures("^(?!Alluvium)", 1)) / tables["bulk"].figure("one node", 1)


def _query_ratios(tables: Tables) -> tuple[list[float], float]:
    """Returns the time of each query over that of DuckDB's tables, and the geometric mean."""
    *each, _total, mean = tables["queries"].figures("", 3) + tables["queries"].figures("", 7)
    return each, mean


def _write_targets(tables: Tables) -> Iterator[Target]:
    for nodes, most in [("one node", 10), ("three nodes", 30)]:
        p99s = [tables["latency"].figure(f"^{nodes.split()[0]} ", column) for column in (3, 4)]
        yield Target(f"[ack p99](#ingest) at half load on {nodes}, ms", p99s, most=most)
    load = "[bulk load](#ingest)"
    yield Target(f"{load}, rate over the faster peer's", [_bulk_ratio(tables)], least=1.2)
    replicated = tables["bulk"].figures("three replicas", 3)
    yield Target(f"{load}, time of three replicas over one's", replicated, most=1.5)
    for measure, pattern, least in [
        ("`INSERT`, 32 clients", r"(`INSERT`|check) \| 32 ", 1.5),
        ("reads and updates of random rows, 32 clients", r"(view|key) \| 32 ", 1.0),
        ("statements, one client", r"(`INSERT`|check|view|key) \| 1 ", 0.8),
    ]:
        name = f"[prepared](#prepared-statements) {measure}, rate over PostgreSQL's"
        yield Target(name, tables["prepared"].figures(pattern, 4), least=least)
    rates = tables["pgbench"].figures("", 3)
    yield Target("[pgbench](#prepared-statements), rate over PostgreSQL's", rates, least=0.5)


def _query_targets(tables: Tables) -> Iterator[Target]:
    name = "[16 queries](#queries), time over that of DuckDB's tables"
    each, mean = _query_ratios(tables)
    yield Target(f"{name}, geometric mean", [mean], most=1)
    yield Target(f"{name}, worst", [max(each)], most=2)
    few = tables["selective"].figures("index on (the stream|both)", 3)
    yield Target("[a few events](#queries) by an index, CPU time over DuckDB's", few, most=1)
    tpch = tables["tpch"]
    yield Target("[TPC-H](#queries), total time over DuckDB's", tpch.figures("^one", 3), most=1)
    divided = tpch.figure("^three", 1) / tpch.figure("^one", 1)
    yield Target("[TPC-H](#queries), total time of three nodes over one's", [divided], most=1.5)
    routes = [figure(row[2]) / figure(row[3]) for row in tables["routes"].rows]
    yield Target("[routes](#applications), time over networkx's", routes, most=1)


def _view_targets(tables: Tables) -> Iterator[Target]:
    name = "[Nexmark](#view-maintenance), rate over Flink's"
    yield Target(name, tables["nexmark"].figures("geometric mean", 7), least=4)
    name = "the same for a view that is built over stored events"
    yield Target(name, tables["nexmark-costs"].figures("^stored", 1), least=10)
    name = "[a join with a top 3](#view-maintenance), CPU time over Pathway's"
    yield Target(name, tables["top3"].figures("", 3), most=0.4)
    plain, joined = tables["freshness"].figures("", 1)
    name = "[freshness](#view-maintenance) of a join and a top 10, over a plain aggregate's"
    yield Target(name, [joined / plain], most=3)
    for column, counter in [(1, "CPU time"), (2, "state"), (3, "memory")]:
        cells = [row[column] for row in tables["shards"].rows[1:]]
        shares = [float(re.findall(r"\((.*)\)", cell)[0]) for cell in cells]
        name = f"{counter} of the busiest node with [shards](#shards), over an even share"
        yield Target(name, shares, most=1.5)
    name = "CPU time of ingest with 10,000 [subscribers](#the-event-bus), over that without"
    yield Target(name, tables["subscribers"].figures("", 1), most=1.1)
    name = "ingest beside 1,000 [idle subscribers](#the-event-bus), over the rate without"
    yield Target(name, tables["event-bus"].figures("beside 1,000", 2), least=0.95)


def unmet(tables: Tables) -> Table:
    targets = [*_write_targets(tables), *_query_targets(tables), *_view_targets(tables)]
    return Table(["measure", "target", "measured"], [it.row() for it in targets if not it.is_met()])


def headlines(tables: Tables) -> Table:
    latency, tpch, failover = tables["latency"], tables["tpch"], tables["failover"]
    sustained = tables["three-nodes"].figure(": sustained", 1)
    load = tables["bulk"].figure("one node", 2)
    median, worst = (latency.figures("", column) for column in (3, 4))
    loaded = tables["folds"].figure("half of peak", 3)
    applications = span(tables["applications"].figures("", 2), 0)
    each, mean = _query_ratios(tables)
    behind = sum(1 < ratio for ratio in each)
    prepared = span(tables["prepared"].figures("^(?!.*hot row)", 4), 2)
    transactions = span(tables["pgbench"].figures("", 3), 2)
    killed, lost = failover.figures("^killed", 2), failover.figures("^(frozen|cut off)", 2)
    results = {
        "sustained ingest, three nodes, three replicas": f"{sustained / 1e3:,.0f} k rows/s",
        "loading a Parquet file, one node": f"{load / 1e6:.2f} M rows/s, which is "
        f"{_bulk_ratio(tables):.2f} of the rate of the faster of DuckDB and ClickHouse",
        "ack latency at half load": f"p99 of the median run: {median[0]:.1f} ms on one node, "
        f"{median[1]:.0f} ms on three; of the worst: {worst[0]:.0f} and {worst[1]:.0f} ms",
        "view freshness, from the ack to a read": f"p99 of {loaded:.0f} ms for one aggregate under "
        f"load; medians of {applications} ms for all views of an application, with five running",
        "16 analytical queries over 10 M rows": f"{mean:.2f} times "
        f"DuckDB's time on its own tables (geometric mean); DuckDB is ahead in {behind}",
        "queries derived from TPC-H, scale factor 1": f"{tpch.figure('^one', 4):.2f} times "
        f"DuckDB's time (geometric mean); {tpch.figure('^three', 4):.2f} times on three nodes "
        "with one replica",
        "prepared one-row statements, except on a hot row": f"{prepared} of PostgreSQL's rate",
        "pgbench's transactions": f"{transactions} of PostgreSQL's rate",
        "Nexmark's views": f"{tables['nexmark'].figure('geometric mean', 7):.2f} times Flink's "
        "rate (geometric mean), with durable input and stored results",
        "writable again after a failure": f"medians of {span(killed, 0)} ms for a killed process, "
        f"and of {span([it / 1e3 for it in lost], 1)} s for a machine that is frozen or cut off",
    }
    return Table(["benchmark", "result"], [list(result) for result in results.items()])
