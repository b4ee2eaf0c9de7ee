"""Turns the output of the benchmarks into the tables of docs/BENCHMARKS.md."""

import itertools
import re
import statistics
from collections import defaultdict
from collections.abc import Callable

from .markdown import Row, Table, figure, tables
from .runs import Runs


def ingest(runs: Runs) -> Table:
    rates = defaultdict(list)
    for case, rate, *_ in runs.table("ingest").rows:
        rates[case.partition(", run ")[0]].append(figure(rate))
    medians = {system: statistics.median(each) for system, each in rates.items()}
    own = next(iter(medians.values()))
    rows = [[system, f"{rate / 1e3:,.0f}", f"{rate / own:.2f}"] for system, rate in medians.items()]
    return Table(["system", "thousand rows/s", "ratio"], rows)


def three_nodes(runs: Runs) -> Table:
    rows = runs.table("three-nodes").matching(r": (burst|sustained) |callers")
    return Table(runs.table("three-nodes").head, rows).columns(0, 1, 4)


def latency(runs: Runs) -> Table:
    def row(nodes: str, table: Table, pattern: str, columns: tuple[int, int, int]) -> Row:
        rates, p50s, p99s = (table.figures(pattern, column) for column in columns)
        times = [statistics.median(p50s), statistics.median(p99s), max(p99s)]
        return [nodes, f"{statistics.median(rates) / 1e3:,.0f}", *(f"{it:.1f}" for it in times)]

    head = ["nodes", "thousand rows/s", "p50, ms", "p99 of the median run", "p99 of the worst run"]
    one = row("one", runs.table("latency"), r"half of sustained \| \d", (4, 5, 6))
    three = row("three", runs.table("three-nodes"), r"half of sustained.*run \d", (1, 2, 3))
    return Table(head, [one, three])


def bulk(runs: Runs) -> Table:
    head = ["system", "seconds", "rows/s", "time over one node's"]
    return Table([*head, "CPU, s", "context switches", "MB written"], runs.table("bulk").rows)


def side_by_side(head: Row, rows: list[Row]) -> Table:
    """Puts the second half of the rows beside the first."""
    half = (len(rows) + 1) // 2
    pairs = itertools.zip_longest(rows[:half], rows[half:], fillvalue=[""] * len(head))
    return Table(head * 2, [left + right for left, right in pairs])


def queries(runs: Runs) -> Table:
    rows = runs.table("queries").columns(0, 1, 3, 5).matching(r"^(?!worst ratio)")
    return side_by_side(["query", "ms", "Parquet", "tables"], rows)


def tpch(runs: Runs) -> Table:
    each = runs.table("tpch").matching(r"^\d")
    peer = [figure(query[5]) for query in each]

    def row(nodes: str, column: int) -> Row:
        own = [figure(query[column]) for query in each]
        ratios = [ours / theirs for ours, theirs in zip(own, peer, strict=True)]
        totals = [f"{sum(own):,.0f}", f"{sum(peer):,.0f}", f"{sum(own) / sum(peer):.2f}"]
        worst = f"{max(ratios):.2f} (Q{1 + ratios.index(max(ratios))})"
        return [nodes, *totals, f"{statistics.geometric_mean(ratios):.2f}", worst]

    head = ["nodes", "total, ms", "DuckDB, ms", "ratio", "geometric mean of the ratios", "worst"]
    return Table(head, [row("one", 1), row("three, with one replica", 2)])


def nexmark(runs: Runs) -> Table:
    return side_by_side(["query", "Alluvium, s", "Flink, s", "ratio"], runs.table("nexmark").rows)


def failover(runs: Runs) -> Table:
    [idle] = runs.table("failover").rows
    rows = [["killed, without load", idle[1], f"{idle[2]} ms", f"{idle[4]} ms"]]
    faults = tables(runs.output("faults"))[1].columns(0, 1, 2, 4)
    for fault, name in [("kill-owner", "killed"), ("pause-owner", "frozen"), ("split", "cut off")]:
        [(_, *cells)] = faults.matching(f"^{fault} ")
        rows.append([f"{name}, under load", *cells])
    return Table(["the owner is", "rounds", "writable again, median", "at most"], rows)


def machine(runs: Runs) -> str:
    """Returns the machine, which `bench` prints above its tables."""
    [found] = re.findall(r"; (\d+ cores .*?Linux [\d.]+)", runs.output("ingest"))
    return str(found)


def printed(name: str, *columns: int) -> Callable[[Runs], Table]:
    """Returns a section that shows some or all columns of a benchmark's own table."""
    return lambda runs: runs.table(name).columns(*columns) if columns else runs.table(name)


SECTIONS: dict[str, Callable[[Runs], Table]] = {
    "ingest": ingest,
    "three-nodes": three_nodes,
    "latency": latency,
    "bulk": bulk,
    "queries": queries,
    "selective": printed("selective", 0, 1, 2, 5),
    "tpch": tpch,
    "prepared": printed("prepared"),
    "pgbench": printed("pgbench"),
    "folds": printed("folds", 0, 1, 3, 4, 5, 6),
    "nexmark": nexmark,
    "nexmark-costs": lambda runs: tables(runs.output("nexmark"))[1],
    "top3": printed("top3"),
    "freshness": printed("freshness"),
    "shards": printed("shards"),
    "subscribers": printed("subscribers"),
    "event-bus": printed("event-bus"),
    "applications": printed("applications"),
    "routes": printed("routes"),
    "failover": failover,
    "freezes": printed("freezes"),
}
