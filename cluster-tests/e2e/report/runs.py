"""Lists the benchmarks of the report, runs them, and keeps their output."""

import hashlib
import os
import shlex
import subprocess
import sys
import time
from pathlib import Path

from .markdown import ReportError, Table, tables

PACKAGES = Path(__file__).resolve().parents[1]
REPOSITORY = PACKAGES.parents[1]
PAGES = [REPOSITORY / "README.md", REPOSITORY / "docs/BENCHMARKS.md"]
#: The sources of the binary.
SOURCES = ["Cargo.lock", "Cargo.toml", "examples", "node", "proto", ":!*.md"]

#: `bench` and `chaos` are the programs that `cargo xtask` runs under these names.
COMMANDS = {
    "ingest": "bench ingest --repeat 5",
    "three-nodes": "bench cluster load --batch-rows 2000 --seconds 10",
    "latency": "bench latency --batch-rows 1000 --seconds 10",
    "bulk": "bench bulk --settle-seconds 0",
    "queries": "bench queries --starts 0",
    "selective": "bench selective",
    "tpch": "bench tpch --replicas 1",
    "prepared": "bench prepared --seconds 2",
    "pgbench": "python -m transactions.pgbench --seconds 3",
    "folds": "bench views --only freshness",
    "nexmark": "bench dataflows nexmark",
    "top3": "bench dataflows top3",
    "freshness": "bench dataflows freshness",
    "shards": "python -m shards.scaling --full",
    "subscribers": "python -m changes.costs --parts subscribers",
    "event-bus": "python -m event_bus.benchmark",
    "applications": "python -m applications.benchmark applications",
    "routes": "python -m applications.benchmark routes",
    "failover": "bench cluster failover --kills 15 --state-mib 10",
    "freezes": "python -m shards.freezes",
    "faults": "chaos cluster --nodes 3 --rounds 5 --fault kill-owner,pause-owner,split",
}
#: A benchmark reports a missing peer or a wrong result in its table, and still succeeds.
FAILURES = ("| skipped", "differ: ", "| one node: ", "| three nodes: ")


class Runs:
    """The outputs of the benchmarks for one binary. No finished benchmark runs a second time."""

    def __init__(self, binary: Path) -> None:
        self.binary = binary
        with binary.open("rb") as content:
            digest = hashlib.file_digest(content, "sha256").hexdigest()
        self.folder = binary.parent / "bench-report" / digest[:12]

    def output(self, name: str) -> str:
        """Returns what a benchmark has printed. Runs it if necessary."""
        path = self.folder / f"{name}.md"
        if not path.exists():
            output = self._run(COMMANDS[name])
            check(name, output)
            self.folder.mkdir(parents=True, exist_ok=True)
            path.write_text(output)
        return path.read_text()

    def table(self, name: str) -> Table:
        """Returns the first table of a benchmark."""
        return tables(self.output(name))[0]

    def _run(self, command: str) -> str:
        program, *arguments = shlex.split(command)
        if program == "python":
            words, folder = [sys.executable, *arguments], PACKAGES
        else:
            words, folder = [str(self.binary.with_name(program)), *arguments], REPOSITORY
        print(f"== {command}", flush=True)
        begun = time.monotonic()
        environment = os.environ | {"PYTHONPATH": str(REPOSITORY / "proto/python/src")}
        done = subprocess.run(words, cwd=folder, env=environment, stdout=subprocess.PIPE, text=True)
        print(f"{done.stdout}== {time.monotonic() - begun:.0f} s", flush=True)
        if done.returncode != 0:
            raise ReportError(f"`{command}` has ended with status {done.returncode}")
        return done.stdout


def check(name: str, output: str) -> None:
    """Refuses an output without figures, without a peer, or with a wrong result."""
    if not tables(output):
        raise ReportError(f"the benchmark {name} has printed no table")
    for line in output.splitlines():
        if any(failure in line for failure in FAILURES):
            raise ReportError(f"the benchmark {name} is incomplete: {line}")


def commit() -> str:
    """Returns the last commit that has changed the binary's sources."""

    def git(*words: str) -> str:
        return subprocess.check_output(["git", *words, "--", *SOURCES], cwd=REPOSITORY, text=True)

    if changes := git("status", "--short"):
        raise ReportError(f"the report names its build, so commit these changes first:\n{changes}")
    return git("log", "-1", "--format=%h").strip()
