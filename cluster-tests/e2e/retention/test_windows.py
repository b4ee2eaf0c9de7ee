"""The events that are left, and not the retention of today, decide whether windows are history."""

from .folds import ANN, FoldCase


def windows(retention: str, size: str = "1 day") -> str:
    return f"""WITH (retention = '{retention}') AS
        SELECT tumble(at, INTERVAL '{size}') AS began, count(*) AS n FROM orders GROUP BY 1"""


class Windows(FoldCase):
    def test_a_longer_retention_does_not_bring_events_back(self) -> None:
        long = windows("60 days")
        [node] = self.start(1, rebuilt=long, replaced=long, erased=long)
        node.sql("ALTER STREAM orders SET (retention = '365 days')")

        replace = f"CREATE OR REPLACE MATERIALIZED VIEW replaced {windows('60 days', '1 hour')}"
        for statement in ("REBUILD VIEW rebuilt", replace):
            with self.subTest(statement):
                self.assertIn("accept_history_loss", node.error(statement))

        node.sql(f"DELETE FROM orders WHERE customer = '{ANN}'")
        expired = "SELECT sum(n)::INT FROM erased WHERE began < now() - INTERVAL '30 days'"
        self.assert_rows(node, expired, (3,))

    def test_windows_that_have_all_their_events_need_no_consent(self) -> None:
        short = windows("2 days")
        [node] = self.start(1, same=short, longer=short, unlimited=short)
        for view, kept in [("same", "30 days"), ("longer", "365 days"), ("unlimited", "forever")]:
            node.sql(f"ALTER STREAM orders SET (retention = '{kept}')")
            self.assertEqual(node.noticed(f"REBUILD VIEW {view}")[1], "")
