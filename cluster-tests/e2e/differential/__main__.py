"""Runs random statements on Alluvium and on PostgreSQL, and reports where they differ."""

import argparse
import secrets
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from random import Random

from . import data, queries, servers
from .report import Report
from .session import Session
from .shrink import shrink
from .verdict import judge

# Each round has new servers and new rows, which also bounds the memory and disk of a long run.
ROUND_STATEMENTS = 20_000


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="differential", description=__doc__)
    parser.add_argument("binary", type=Path, help="the alluvium program")
    parser.add_argument("--statements", type=int, default=5_000)
    parser.add_argument("--seed", type=int, default=secrets.randbits(32))
    parser.add_argument("--first", type=int, default=0, help="the number of the first statement")
    parser.add_argument("--connections", type=int, default=4)
    parser.add_argument("--defects", type=int, default=20, help="stop after this many")
    parser.add_argument("--zone", help="run every statement in this time zone")
    parser.add_argument("--print-rows", action="store_true", help="print the tables as SQL")
    return parser.parse_args()


def run_round(arguments: argparse.Namespace, numbers: range, report: Report) -> None:
    inserts = list(data.inserts(Random(f"{arguments.seed} {numbers.start // ROUND_STATEMENTS}")))
    if arguments.print_rows:
        print(*data.definitions(are_streams=True), *inserts, "", sep=";\n")
    stopping = threading.Event()

    def work(running: servers.Servers, share: range) -> None:
        with closing(Session(running)) as session:
            for number in share:
                if stopping.is_set() or arguments.defects <= report.defects:
                    return
                case = queries.case(arguments.seed, number)
                case = replace(case, zone=arguments.zone or case.zone)
                verdict = judge(session, case)
                report.count(case.route, verdict)
                if verdict.outcome.is_defect:
                    report.show_defect(number, *shrink(session, case, verdict))

    count = arguments.connections
    with servers.start(arguments.binary, inserts) as running, ThreadPoolExecutor(count) as pool:
        try:
            for worker in [pool.submit(work, running, numbers[at::count]) for at in range(count)]:
                worker.result()
        finally:
            stopping.set()


def main() -> None:
    arguments = parse_arguments()
    print(f"seed {arguments.seed}", flush=True)
    report = Report(arguments.seed)
    start, end = arguments.first, arguments.first + arguments.statements
    while start < end and report.defects < arguments.defects:
        stop = min(end, (start // ROUND_STATEMENTS + 1) * ROUND_STATEMENTS)
        run_round(arguments, range(start, stop), report)
        print(f"up to statement {stop}: {report.defects} defects", flush=True)
        start = stop
    print(report.summary())
    if problems := report.problems():
        sys.exit("\n".join(problems))


if __name__ == "__main__":
    main()
