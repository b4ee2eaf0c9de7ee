"""Counts the outcomes of a run, and decides whether it passes."""

import threading
from collections import Counter

from .tree import Case, Route
from .verdict import Outcome, Verdict

# For each route, so that the run cannot pass by refusing, nor by statements that both sides reject.
REFUSED_SHARE_MAX = 0.08
EQUAL_SHARE_MIN = 0.75
# A share of fewer statements says little.
SAMPLE_MIN = 100
REASONS_MAX, REASONS_SHOWN, REASON_LENGTH = 1_000, 10, 90


class Report:
    """The totals of a run. Threads may share it."""

    def __init__(self, seed: int) -> None:
        self.defects = 0
        self._seed = seed
        self._lock = threading.Lock()
        self._counts: dict[Route, Counter[Outcome]] = {route: Counter() for route in Route}
        self._reasons: Counter[str] = Counter()

    def count(self, route: Route, verdict: Verdict) -> None:
        reason = verdict.ours[:REASON_LENGTH]
        with self._lock:
            self._counts[route][verdict.outcome] += 1
            self.defects += verdict.outcome.is_defect
            has_room = reason in self._reasons or len(self._reasons) < REASONS_MAX
            if verdict.outcome is Outcome.REFUSED and has_room:
                self._reasons[reason] += 1

    def show_defect(self, number: int, case: Case, verdict: Verdict) -> None:
        again = f"--seed {self._seed} --first {number} --statements 1"
        lines = [f"{verdict.outcome.value} ({again})", case]
        lines += [f"ours:       {verdict.ours}", f"PostgreSQL: {verdict.theirs}\n"]
        with self._lock:
            print(*lines, sep="\n  ", flush=True)

    def summary(self) -> str:
        lines = []
        for route, counts in self._counts.items():
            parts = [f"{counts[it]} {it.value}" for it in Outcome if counts[it]]
            lines.append(f"{route.value}: {', '.join(parts) or 'none'}")
        lines.append("The most frequent refusals:")
        lines += [f"{n:8} {reason}" for reason, n in self._reasons.most_common(REASONS_SHOWN)]
        return "\n".join(lines)

    def problems(self) -> list[str]:
        """Returns the reasons for which the run fails."""
        problems = [f"{self.defects} statements show a defect"] if self.defects else []
        for route, counts in self._counts.items():
            total = counts.total()
            if total < SAMPLE_MIN:
                continue
            if counts[Outcome.REFUSED] > total * REFUSED_SHARE_MAX:
                problems.append(f"{route.value}: over {REFUSED_SHARE_MAX:.0%} were refused")
            if counts[Outcome.EQUAL] < total * EQUAL_SHARE_MIN:
                problems.append(f"{route.value}: under {EQUAL_SHARE_MIN:.0%} had equal rows")
        return problems
