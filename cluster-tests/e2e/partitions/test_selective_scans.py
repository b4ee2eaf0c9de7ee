"""Queries for a few events of a stream read little, and find what a full scan finds."""

import re

from federation.servers import until

from .case import Case

ROWS = 20_000
COLUMNS = "n BIGINT, person INT, host TEXT, tag UUID, day DATE, note TEXT"


class SelectiveScans(Case):
    def setUp(self):
        self.start(1, "--segment-age=1s")
        self.count = 0

    def append(self, rows=ROWS):
        self.sql(f"""INSERT INTO s (n, person, host, tag, day, note)
            SELECT n, nullif(n * 7919 % 100003 * 2, 0), 'h' || n % 50, md5(n::TEXT)::UUID,
                DATE '2026-01-01' + (n % 9)::INT, md5('note' || n)
            FROM range({self.count}, {self.count + rows}) g (n)""")
        self.count += rows

    def await_sealed(self):
        until(lambda: self.plan("note <> ''").count("DataSourceExec: partitions") == 0)

    def plan(self, condition):
        return str(self.sql(f"EXPLAIN ANALYZE SELECT * FROM s WHERE {condition}"))

    def files(self, condition):
        return len(set(re.findall(r"\d+\.parquet", self.plan(condition))))

    def row_groups(self, condition):
        pattern = r"row_groups_pruned_bloom_filter=\d+ total → (\d+) matched"
        return int(re.search(pattern, self.plan(condition))[1])

    def assert_found(self, *conditions):
        for condition in conditions:
            marked = self.sql(f"SELECT n, note, {condition} FROM s")
            expected = [(n, note) for n, note, meets in marked if meets]
            self.assertTrue(expected, condition)
            found = self.sql(f"SELECT n, note, day FROM s WHERE {condition}")
            self.assertCountEqual([row[:2] for row in found], expected, condition)

    def test_a_key_is_read_from_its_partition_and_the_ancestors_of_that(self):
        self.sql(f"CREATE STREAM s ({COLUMNS}) PARTITION BY (host, day) WITH (partitions = 3)")
        self.append(2_000)
        self.await_sealed()
        self.assertEqual(self.files("host = 'h23' AND day = '2026-01-05'"), 1)
        self.assertEqual(self.files("host = 'h23'"), 3)
        for partitions in 6, 12:
            self.sql(f"ALTER STREAM s SET (partitions = {partitions})")
            self.append(2_000)
        self.assert_found(
            *(f"host = 'h{number}' AND day = '2026-01-05'" for number in range(12)),
            "host IN ('h1', 'h2', NULL) AND day IN ('2026-01-02', '2026-01-03')",
            "host = 'h1' AND day = '2026-01-02' OR host = 'h2' AND day = '2026-01-03'",
            "host = 'h1' AND day = '2026-01-02' OR n = 7",
            "host <> 'h1' AND day = '2026-01-02'",
        )

    def test_the_condition_is_decoded_first(self):
        self.sql(f"CREATE STREAM s ({COLUMNS}) WITH (partitions = 1)")
        self.append()
        self.await_sealed()
        self.assertIn("pushdown_rows_matched=1,", self.plan("person = 15838"))
        self.sql("DELETE FROM s WHERE n = 2")
        self.assert_found("person IN (15838, 31676, 47514)")
        self.assertEqual(self.sql("SELECT n FROM s WHERE person = 15838 AND 1 / n > 0"), [(1,)])

    def test_an_index_covers_old_new_merged_and_altered_events(self):
        self.sql(f"CREATE STREAM s ({COLUMNS}) WITH (partitions = 1)")
        self.append()
        self.await_sealed()
        self.assertEqual(self.row_groups("person = 1001"), 1)
        self.sql("CREATE INDEX by_person ON s (person, tag)")
        until(lambda: self.row_groups("person = 1001") == 0)
        self.assertIn("exists already", self.nodes[0].noticed("CREATE INDEX by_person ON s (n)")[1])
        self.assertIn("does not speed up", self.nodes[0].noticed("CREATE INDEX ON s (day)")[1])
        self.sql("DROP INDEX s_day_idx")
        for _ in range(3):
            self.append(2_000)
            self.await_sealed()
        until(lambda: self.files("note <> ''") == 1)
        self.assertEqual(self.row_groups("person = 1001"), 0)
        self.assert_found("person = 15838", "tag = md5('7')::UUID", "person IS NULL")

        self.sql("ALTER STREAM s ALTER COLUMN person TYPE BIGINT")
        self.sql("ALTER STREAM s RENAME COLUMN person TO who")
        self.sql("ALTER STREAM s ADD COLUMN zone INT DEFAULT 4; CREATE INDEX ON s (zone)")
        self.sql("INSERT INTO s (n, who) VALUES (-1, 15838), (-2, 5000000000)")
        self.await_sealed()
        self.sql = self.restored().sql
        self.assert_found("who = 15838", "who IN (15838, 5000000000, 1, 3)", "zone = 4")
        self.sql("ALTER STREAM s DROP COLUMN zone")
        self.assertEqual(self.sql("SHOW INDEXES"), [("by_person", "s", "who, tag")])
        self.assertEqual(self.sql("SELECT indexname FROM pg_indexes"), [("by_person",)])

    def test_large_row_groups_keep_their_filters_in_a_merge(self):
        self.sql("""CREATE STREAM s (person BIGINT, note TEXT) WITH (partitions = 1);
            CREATE INDEX ON s (person)""")
        for part in range(4):
            self.sql(f"INSERT INTO s SELECT n * 8 + {part}, 'x' FROM range(90000) g (n)")
            self.await_sealed()
        until(lambda: self.files("note <> ''") < 4)
        self.assertEqual(self.row_groups("person = 8005"), 0)
        self.assertEqual(self.sql("SELECT note FROM s WHERE person = 8002"), [("x",)])
