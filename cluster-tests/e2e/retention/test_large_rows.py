"""The memory budget holds for a result whose large rows differ only at their end."""

import re
import unittest
from pathlib import Path

from federation.servers import Node

WORDS = """CREATE MATERIALIZED VIEW words AS
    SELECT id, body, unnest(string_to_array(body, ' ')) AS word FROM mail"""
BUDGET_MB = 256


class LargeRows(unittest.TestCase):
    def test_a_document_is_repeated_for_each_of_its_words(self) -> None:
        # The document has 400 kB, so the result has 80 MB.
        words = [f"{number:04}" * 500 for number in range(200)]
        with Node(f"--memory-bytes={BUDGET_MB}MB", "--query-timeout=10m") as node:
            node.sql("CREATE STREAM mail (id BIGINT, body TEXT)")
            node.sql(WORDS)
            node.sql(f"INSERT INTO mail VALUES (1, '{' '.join(words)}')")
            found = node.sql("SELECT word FROM words")
            status = Path(f"/proc/{node.process.pid}/status").read_text()
        self.assertEqual(sorted(found), [(word,) for word in words])
        [peak_kb] = re.findall(r"VmHWM:\s+(\d+)", status)
        self.assertLess(int(peak_kb) / 1000, 1.5 * BUDGET_MB)
