"""Runs all five applications with short retentions, and checks that disk and memory stay flat.

In `cluster-tests/e2e`, with `ALLUVIUM_BIN` set and the Python of the clients' environment:

    python -m applications.endurance [--seconds 3600]
"""

import argparse
import re
import statistics
import sys
import time
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from .deployment import NAMES, Deployment, play, rounds

Actions = dict[str, list[Any]]
Sample = dict[str, int]

KEPT_SECONDS = 120
#: The limit for the last quarter's mean over the third's. Steady growth from nothing gives 1.4.
GROWTH_MAX = 1.1
#: Tables have no retention. For each method that adds rows: the one that deletes them, and the key.
DELETIONS = {
    "post_reviews": ("withdraw_reviews", ["review_id"]),
    "vote": ("withdraw_votes", ["review_id", "customer_id"]),
    "upload": ("delete_efforts", ["effort_id"]),
}


def shortened(schema: str) -> str:
    """Shortens the retentions, horizons and recent periods of a schema."""
    periods = r"\b(retention = |history = |final_after = |idle_after = |now\(\) - INTERVAL )'.*?'"
    statements = []
    for statement in schema.split(";"):
        # The views of `cost` have a row for each day, so they would be empty.
        is_daily = "MATERIALIZED VIEW cost." in statement
        pattern = r"(history = )'.*?'" if is_daily else periods
        statements.append(re.sub(pattern, rf"\1'{KEPT_SECONDS} seconds'", statement))
    return re.sub("local_retention = '.*?'", "local_retention = '30 seconds'", ";".join(statements))


def steady_rounds(name: str, kept_rounds: int) -> Iterator[Actions]:
    """Repeats a workload without end, and deletes its rows from tables after some rounds."""
    recent: deque[Actions] = deque()
    while True:
        for actions in rounds(name):
            recent.append(actions)
            old = recent.popleft() if kept_rounds < len(recent) else {}
            for method in old.keys() & DELETIONS.keys():
                deletion, key = DELETIONS[method]
                keys = [{column: row[column] for column in key} for row in old[method]]
                actions[deletion] = actions.get(deletion, []) + keys
            yield actions


def tree_bytes(folder: Path) -> int:
    total = 0
    for path in folder.rglob("*"):
        with suppress(FileNotFoundError):
            total += path.stat().st_size if path.is_file() else 0
    return total


def measure(cluster: Deployment) -> Sample:
    sample = {}
    for number, node in enumerate(cluster.nodes, 1):
        assert node.process is not None
        status = Path(f"/proc/{node.process.pid}/status").read_text()
        sample[f"memory of n{number}"] = 1024 * int(status.split("RssAnon:")[1].split()[0])
        sample[f"disk of n{number}"] = tree_bytes(node.folder / "data")
    return sample


def run(seconds: int, interval: float) -> list[list[Sample]]:
    """Plays a round of each application at each interval. Returns the samples of each quarter."""
    quarters: list[list[Sample]] = [[], [], [], []]
    with Deployment(NAMES, "--memory-bytes=256MB", "--segment-age=20s") as cluster:
        applications = [cluster.install(name, shortened) for name in NAMES]
        workloads = [steady_rounds(name, round(KEPT_SECONDS / interval)) for name in NAMES]
        cluster.db.script("WAIT FOR SOURCE shop")
        for table in ["retail.reviews", "retail.votes", "fitness.efforts", "shop.products"]:
            cluster.db.script(f"ALTER TABLE {table} SET (history = '{KEPT_SECONDS} seconds')")

        start = time.monotonic()
        while (elapsed := time.monotonic() - start) < seconds:
            for application, workload in zip(applications, workloads, strict=True):
                play(application, next(workload))
                application.page()
            quarters[int(4 * elapsed / seconds)].append(measure(cluster))
            time.sleep(max(0, start + elapsed + interval - time.monotonic()))

        views = cluster.db.query("SELECT view, last_error FROM system.views").rows()
        assert not any(view["last_error"] for view in views), views
    return quarters


def report(quarters: list[list[Sample]]) -> bool:
    """Prints the mean of each quarter. Returns true if the second half is flat."""
    print("| MB | first quarter | second | third | fourth | fourth / third |")
    print("|---|---|---|---|---|---|")
    growths = []
    for name in sorted(quarters[0][0]):
        means = [statistics.mean(sample[name] for sample in quarter) for quarter in quarters]
        growths.append(means[3] / means[2])
        print(f"| {name} | {' | '.join(f'{it / 1e6:.0f}' for it in means)} | {growths[-1]:.2f} |")
    print("Rounds in each quarter:", ", ".join(str(len(quarter)) for quarter in quarters))
    return max(growths) <= GROWTH_MAX


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=int, default=3600, help="how long the applications run")
    parser.add_argument("--interval", type=float, default=5, help="the seconds between rounds")
    options = parser.parse_args()
    if not report(run(options.seconds, options.interval)):
        sys.exit(f"Disk or memory has grown more than {GROWTH_MAX} times in the second half.")
