"""Tests the report without running a benchmark."""

import tempfile
import unittest
from pathlib import Path

from . import sections, summary
from .markdown import ReportError, Table, figure, filled, generated_names, span, tables
from .runs import PAGES, Runs, check

OUTPUT = """### A title

| case | rows/s |
|---|---|
| Alluvium, run 1 | 2.00 M/s |
| A peer, run 1 (Alluvium is 4.0 times as fast) | 500.0 k/s |
| Alluvium, run 2 | 9.00 M/s |
| A peer, run 2 (Alluvium is 10.0 times as fast) | 900.0 k/s |
| Alluvium, run 3 | 1.00 M/s |
| A peer, run 3 (Alluvium is 10.0 times as fast) | 100.0 k/s |

| other | empty |
|---|---|
| 1,024 (0.50) |  |
"""


class Report(unittest.TestCase):
    def test_tables_and_figures_are_read(self):
        first, second = tables(OUTPUT)
        self.assertEqual(first.figures("^A peer", 1), [5e5, 9e5, 1e5])
        self.assertEqual(second, Table(["other", "empty"], [["1,024 (0.50)", ""]]))
        self.assertEqual(second.figure("", 0), 1024)
        self.assertEqual(tables(str(second)), [second])
        self.assertEqual((span([2, 1.04], 1), span([1, 1.04], 1)), ("1.0 to 2.0", "1.0"))

    def test_a_missing_or_ambiguous_figure_is_an_error(self):
        first, _ = tables(OUTPUT)
        self.assertRaisesRegex(ReportError, "no row", first.figure, "Flink", 1)
        self.assertRaisesRegex(ReportError, "several rows", first.figure, "run 1", 1)
        self.assertRaisesRegex(ReportError, "number", figure, "not measured")

    def test_a_missing_peer_or_a_wrong_result_is_refused(self):
        check("ingest", OUTPUT)
        for row in ["| skipped etcd | |", "| q | differ: row 0 |", "| q | one node: row 0 |"]:
            self.assertRaisesRegex(ReportError, "incomplete", check, "ingest", OUTPUT + row)
        self.assertRaisesRegex(ReportError, "no table", check, "ingest", "nothing\n")

    def test_an_output_is_kept_for_its_own_binary(self):
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        binary, bench = folder / "alluvium", folder / "bench"
        binary.write_text("first")
        bench.write_text(f"#!/bin/sh\ncat <<'END'\n{OUTPUT}END\n")
        bench.chmod(0o755)
        medians = [["Alluvium", "2,000", "1.00"], ["A peer", "500", "0.25"]]
        self.assertEqual(sections.ingest(Runs(binary)).rows, medians)

        bench.write_text("#!/bin/sh\nexit 3\n")
        self.assertEqual(sections.ingest(Runs(binary)).rows, medians)
        binary.write_text("second")
        self.assertRaisesRegex(ReportError, "status 3", sections.ingest, Runs(binary))

    def test_only_the_generated_parts_of_a_page_change(self):
        page = "a <!-- bench: x -->\n\nold\nrows\n\nb\n<!-- bench: y -->\n\nlast\n"
        expected = page.replace("old\nrows", "\\1").replace("last", "2")
        self.assertEqual(filled(page, {"x": "\\1", "y": 2}), expected)

    def test_a_target_is_met_only_by_all_of_its_figures(self):
        self.assertTrue(summary.Target("", [1, 2], most=2).is_met())
        self.assertFalse(summary.Target("", [1, 2.1], most=2).is_met())
        self.assertTrue(summary.Target("", [1, 2], least=1).is_met())
        self.assertFalse(summary.Target("", [0.9, 2], least=1).is_met())

    def test_the_headlines_and_unmet_targets_follow_from_the_published_tables(self):
        readme, page = (path.read_text() for path in PAGES)
        names = generated_names(page)
        self.assertCountEqual(names, [*sections.SECTIONS, "build", "unmet"])
        published = {
            name: tables(page.partition(f"<!-- bench: {name} -->")[2])[0]
            for name in sections.SECTIONS
        }
        self.assertIn(f"\n{summary.unmet(published)}\n\n", page)
        self.assertIn(f"\n{summary.headlines(published)}\n\n", readme)
