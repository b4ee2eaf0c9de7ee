"""Reads the tables that benchmarks print, and replaces the generated parts of a page."""

import itertools
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

Row = list[str]

#: A comment with a name, which marks the next paragraph or table of a page as generated.
GENERATED = re.compile(r"(<!-- bench: ([a-z0-9-]+) -->\n\n)(?:.+\n)+")
FIGURE = re.compile(r"(\d[\d,]*(?:\.\d+)?)(?: ([kM])/s)?")
FACTORS = {None: 1.0, "k": 1e3, "M": 1e6}


class ReportError(Exception):
    """A benchmark has failed, or has not printed what the report needs."""


@dataclass
class Table:
    head: Row
    rows: list[Row]

    def matching(self, pattern: str) -> list[Row]:
        """Returns the rows in which `pattern` occurs. Their cells are joined by ` | `."""
        rows = [row for row in self.rows if re.search(pattern, " | ".join(row))]
        if not rows:
            raise ReportError(f"no row matches {pattern!r} in this table:\n{self}")
        return rows

    def figures(self, pattern: str, column: int) -> list[float]:
        """Returns one column of the matching rows."""
        return [figure(row[column]) for row in self.matching(pattern)]

    def figure(self, pattern: str, column: int) -> float:
        """Returns one column of the only matching row."""
        first, *others = self.figures(pattern, column)
        if others:
            raise ReportError(f"several rows match {pattern!r} in this table:\n{self}")
        return first

    def columns(self, *numbers: int) -> "Table":
        """Returns the table with only some of its columns."""
        head, *rows = ([row[number] for number in numbers] for row in [self.head, *self.rows])
        return Table(head, rows)

    def __str__(self) -> str:
        head, *rows = (f"| {' | '.join(row)} |" for row in [self.head, *self.rows])
        return "\n".join([head, "|" + "---|" * len(self.head), *rows])


def figure(cell: str) -> float:
    """Returns the number with which a cell begins. A rate such as `1.5 k/s` is per second."""
    found = FIGURE.match(cell)
    if not found:
        raise ReportError(f"{cell!r} does not begin with a number")
    return float(found[1].replace(",", "")) * FACTORS[found[2]]


def span(figures: Sequence[float], decimals: int) -> str:
    """Formats the least and the greatest of some figures."""
    least, greatest = (f"{it:,.{decimals}f}" for it in (min(figures), max(figures)))
    return least if least == greatest else f"{least} to {greatest}"


def tables(output: str) -> list[Table]:
    """Returns the tables in the output of a benchmark."""
    found = []
    for is_table, lines in itertools.groupby(output.splitlines(), lambda it: it.startswith("|")):
        if is_table:
            head, _, *rows = ([it.strip() for it in line.split("|")[1:-1]] for line in lines)
            found.append(Table(head, rows))
    return found


def generated_names(page: str) -> list[str]:
    """Returns the names of the generated parts of a page."""
    return [part[2] for part in GENERATED.finditer(page)]


def filled(page: str, parts: Mapping[str, object]) -> str:
    """Returns a page in which each generated part has been replaced."""
    return GENERATED.sub(lambda part: f"{part[1]}{parts[part[2]]}\n", page)
