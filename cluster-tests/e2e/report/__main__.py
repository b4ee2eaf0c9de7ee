"""Runs the benchmarks on one build, and writes their tables into the README and BENCHMARKS.md.

`cargo xtask bench report` builds the programs and runs this package. An interrupted report goes on
where it has stopped, as long as the binary is the same.
"""

import argparse
import os
import sys
from pathlib import Path

from . import summary
from .markdown import ReportError, filled
from .runs import COMMANDS, PAGES, Runs, commit
from .sections import SECTIONS, machine


def write(runs: Runs, build: str) -> None:
    tables = {name: section(runs) for name, section in SECTIONS.items()}
    parts = tables | {
        "build": f"All tables are of build {build}, measured on {machine(runs)}.",
        "unmet": summary.unmet(tables),
        "headlines": summary.headlines(tables),
    }
    for page in PAGES:
        page.write_text(filled(page.read_text(), parts))
        print(f"Wrote {page}")


def main() -> None:
    parser = argparse.ArgumentParser("cargo xtask bench report", description=__doc__)
    parser.add_argument("--only", nargs="+", choices=COMMANDS, help="run these, and write no page")
    options = parser.parse_args()

    build = commit()
    runs = Runs(Path(os.environ["ALLUVIUM_BIN"]))
    print(f"The output of each benchmark is kept in {runs.folder}")
    failures = []
    for name in options.only or COMMANDS:
        try:
            runs.output(name)
        except ReportError as error:
            failures.append(str(error))
    if failures:
        raise ReportError("\n".join([*failures, "Run the command again to repeat only these."]))
    if not options.only:
        write(runs, build)


if __name__ == "__main__":
    try:
        main()
    except ReportError as error:
        sys.exit(f"error: {error}")
