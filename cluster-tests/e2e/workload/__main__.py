"""Runs the workload on the binary that `ALLUVIUM_BIN` names."""

import argparse
import itertools
import random
import sys
import tempfile
import time
import traceback
from collections.abc import Iterator
from pathlib import Path

from federation.servers import Postgres

from . import steps
from .comparison import Difference
from .deployment import Deployment
from .generator import FEATURES, ROUNDS_FOR_ALL, Generator
from .model import Model
from .runner import Runner

STEP_LENGTH_SHOWN = 2000
LOG_LINES_SHOWN = 8


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="cargo xtask chaos workload")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    extent = parser.add_mutually_exclusive_group()
    extent.add_argument("--rounds", type=int, default=ROUNDS_FOR_ALL)
    extent.add_argument("--minutes", type=float, help="begin rounds for this long")
    extent.add_argument("--replay", type=Path, metavar="SCRIPT", help="run a failure's script")
    parser.add_argument(
        "--without",
        nargs="+",
        default=[],
        choices=FEATURES,
        metavar="ACTION",
        help=f"leave out some of: {', '.join(FEATURES)}",
    )
    return parser.parse_args()


def generated_steps(arguments: argparse.Namespace) -> Iterator[steps.Step]:
    print(f"seed {arguments.seed}", flush=True)
    generator = Generator(arguments.seed, arguments.without)
    started = time.monotonic()
    yield from generator.set_up()
    for number in itertools.count(1):
        yield from generator.round()
        seconds = time.monotonic() - started
        print(f"round {number} is equal after {seconds:.0f} s", flush=True)
        if arguments.minutes * 60 <= seconds if arguments.minutes else arguments.rounds <= number:
            return


def report_failure(script: list[str], error: Exception, deployment: Deployment) -> None:
    """Prints what went wrong, and the command that repeats all steps up to there."""
    for node in deployment.members:
        lines = [line for line in node.output().splitlines() if " INFO " not in line]
        print(f"The log of {node.client} ends:", *lines[-LOG_LINES_SHOWN:], sep="\n  ")
    print(f"\nStep {len(script)}: {script[-1][:STEP_LENGTH_SHOWN]}\n")
    print(error if isinstance(error, Difference) else traceback.format_exc())
    with tempfile.NamedTemporaryFile(
        "w", encoding="utf-8", prefix="workload-", suffix=".jsonl", delete=False
    ) as file:
        file.writelines(f"{line}\n" for line in script)
    print(f"\nTo repeat it: cargo xtask chaos workload --replay {file.name}")


def main() -> int:
    arguments = parse_arguments()
    if arguments.replay:
        with arguments.replay.open(encoding="utf-8") as file:
            source: Iterator[steps.Step] = iter([steps.from_line(line) for line in file])
    else:
        source = generated_steps(arguments)

    with Postgres(TimeZone="UTC") as server, Deployment(server) as deployment:
        runner = Runner(deployment, Model(server))
        runner.operator.grow()
        script = []
        for step in source:
            script.append(steps.to_line(step))
            try:
                runner.run(step)
            except Exception as error:
                report_failure(script, error, deployment)
                return 1
    print("no difference in", ", ".join(f"{n} {name}" for name, n in sorted(runner.counts.items())))
    return 0


if __name__ == "__main__":
    sys.exit(main())
