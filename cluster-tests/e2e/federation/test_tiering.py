"""Tiered storage: events leave the disks and stay readable, and leave the store when they end."""

import os
import re
import shutil
import signal
import subprocess
import time
from contextlib import contextmanager, suppress

import duckdb
import psycopg
import pyarrow.parquet

from .case import Case
from .servers import S3, STORE_KEY, Azurite, Node, Postgres, allow, once_available, until

SEALING = ["--segment-age=1s", "--undrop-window=0s"]
STREAM = """CREATE STREAM logs (n BIGINT, kind INT, line TEXT) PARTITION BY (n)
    WITH (partitions = 2, local_retention = '1 second')"""
TOTALS = "SELECT kind, count(*) AS events, sum(n) AS total FROM logs GROUP BY kind"


def insert(node, first, end):
    """Appends events of about 150 bytes that do not compress."""
    line = " || ".join(f"encode(sha256(n::text || '{salt}'), 'base64')" for salt in "abc")
    rows = f"SELECT n, n % 3, {line} FROM generate_series({first}, {end - 1}) AS t(n)"
    node.sql(f"INSERT INTO logs {rows}")


@contextmanager
def logs_on_error(nodes):
    try:
        yield
    except (psycopg.Error, AssertionError) as error:
        for node in nodes:
            error.add_note(f"The log of {node.client} ends with:\n{node.output()[-2000:]}")
        raise


def totals(end):
    return [(kind, len(range(kind, end, 3)), sum(range(kind, end, 3))) for kind in range(3)]


def metric(node, name):
    return float(node.metrics().split(f"\nalluvium_{name} ")[1].split()[0])


def backlog_bytes(node):
    """Returns the size of the events that have yet to be sealed or uploaded."""
    return metric(node, "tail_bytes") + metric(node, "tier_waiting_bytes")


def files_with(folder, text):
    found = []
    for path in folder.rglob("*"):
        with suppress(OSError):
            if text.encode() in path.read_bytes():
                found.append(path)
    return found


def uploads(store):
    return {path: path.read_bytes() for path in store.glob("*/*/*-*")}


def offline(node, *words):
    """Runs a command of the CLI in a node's folder, and returns all that it prints."""
    done = subprocess.run(
        [os.environ["ALLUVIUM_BIN"], *words], cwd=node.folder, env={}, capture_output=True
    )
    return (done.stdout + done.stderr).decode()


def claim_in(text, store):
    """Returns the arguments of the command that a report or a log proposes."""
    found = re.search(r"tier claim \S+ (--directory \w+ --cluster-id \w+( --empty)?)", text)
    assert found, text[-1000:]
    return ["tier", "claim", f"file://{store}", *found[1].split()]


class Tiering(Case):
    def in_s3(self, s3, *flags, **options):
        node = Node("--tier-url=s3://lake/tier", *flags, **options)
        node.options["env"] = {
            "AWS_ENDPOINT_URL": s3.endpoint,
            "AWS_ACCESS_KEY_ID": "test",
            "AWS_SECRET_ACCESS_KEY": STORE_KEY,
        }
        return node

    def evicted(self, node, count):
        """Waits until a node's replicas have this many events, all of them only in the store."""
        query = """SELECT sum(events), count(*) - count(tiered_file) FROM system.segments
            WHERE stream = 'logs'"""
        with logs_on_error([node]):
            until(lambda: self.assertEqual(node.sql(query), [(count, 0)]))

    def test_several_times_the_disk_is_served_by_three_empty_nodes(self):
        s3, disk, step = self.enterContext(S3()), 96 << 20, 25_000
        flags = [*SEALING, "--memory-bytes=128MB", "--segment-bytes=4MB", "--query-timeout=5m"]
        old = [self.limit_disk(self.in_s3(s3, *flags), disk)]
        old += [self.limit_disk(self.in_s3(s3, *flags, seed=old[0]), disk) for _ in range(2)]
        until(lambda: old[0].sql("SELECT count(*) FROM system.nodes") == [(3,)])
        old[0].sql(STREAM)
        stored, count = "SELECT coalesce(sum(tiered_bytes), 0) FROM system.segments", 0
        disks = 10 if "E2E_FULL" in os.environ else 3
        while old[0].sql(stored)[0][0] < disks * disk:
            with logs_on_error(old):
                insert(old[0], count, count + step)
                until(lambda: all(backlog_bytes(node) < disk / 10 for node in old))
            count += step
        # A new replica copies any of the old ones, and reads back whatever that has not evicted.
        for node in old:
            self.evicted(node, count)
        self.assertEqual(old[1].sql(f"{TOTALS} ORDER BY 1"), totals(count))

        new = [self.limit_disk(self.in_s3(s3, *flags, seed=old[0]), disk) for _ in range(3)]
        for node in old:
            self.decommission(node, new[0])
        for node in new:
            self.evicted(node, count)
            self.assertLess(metric(node, "tier_read_bytes"), disk / 10)
        self.assertEqual(new[1].sql(f"{TOTALS} ORDER BY 1"), totals(count))
        self.assertLess(metric(new[1], "tier_read_bytes"), 2 * disk)
        self.assertEqual(new[2].sql("SELECT sum(length(line)) / count(*) FROM logs"), [(132,)])

    def with_late_sealer(self):
        """Returns two of three nodes. The second has a small disk, and seals after the others."""
        flags = [f"--tier-url=file://{self.directory()}", "--memory-bytes=1GB"]
        first = self.enterContext(Node(*flags, *SEALING))
        self.enterContext(Node(*flags, *SEALING, seed=first))
        late = Node(*flags, "--segment-age=15s", "--segment-bytes=128MB", seed=first)
        self.limit_disk(late, 96 << 20)
        until(lambda: first.sql("SELECT count(*) FROM system.nodes") == [(3,)])
        first.sql(STREAM.replace("partitions = 2", "partitions = 1"))
        return first, late

    def test_a_node_that_seals_late_keeps_the_space_to_seal(self):
        first, late = self.with_late_sealer()
        for start in range(0, 500_000, 25_000):
            insert(first, start, start + 25_000)
        self.evicted(late, 500_000)

    def test_a_replica_without_the_space_to_seal_catches_up_and_frees_its_log(self):
        first, late = self.with_late_sealer()
        for start in range(0, 150_000, 25_000):
            insert(first, start, start + 25_000)
        until(lambda: self.assertEqual(late.sql("SELECT count(*) FROM logs"), [(150_000,)]))
        disk = late.folder / "data"
        (disk / "ballast").write_bytes(bytes(shutil.disk_usage(disk).free - (16 << 20)))
        # The leader keeps 16 MiB of entries for a lagging replica, and then offers a checkpoint.
        for start in range(150_000, 325_000, 25_000):
            once_available(lambda start=start: insert(first, start, start + 25_000))
        self.evicted(late, 325_000)
        until(lambda: self.assertLess(28 << 20, shutil.disk_usage(disk).free))

    def decommission(self, node, through):
        [(number,)] = through.sql(f"SELECT node FROM system.nodes WHERE peer = '{node.peer}'")
        through.run("node", "decommission", f"n{str(number).lstrip('n')}")
        node.kill()

    def test_views_backups_and_other_readers_get_every_event(self):
        store, backups = self.directory(), self.directory()
        nodes = self.three_nodes(f"--tier-url=file://{store}", *SEALING)
        nodes[0].sql(STREAM)
        for number in range(6):
            insert(nodes[0], number * 20_000, (number + 1) * 20_000)
            time.sleep(0.9 + number / 20)
            nodes[number % 3].kill()
            nodes[number % 3].start()
            once_available(lambda: nodes[0].sql("SELECT count(*) FROM logs"))
        for node in nodes:
            self.evicted(node, 120_000)
        nodes[0].sql(f"""CREATE MATERIALIZED VIEW folded AS {TOTALS};
            CREATE MATERIALIZED VIEW flowing WITH (dataflow = true) AS {TOTALS}""")
        for view in ["folded", "flowing"]:
            found = once_available(
                lambda view=view: nodes[1].sql(f"SELECT * FROM {view} ORDER BY 1")
            )
            self.assertEqual(found, totals(120_000))
        self.assertIn("equal", nodes[2].sql("AUDIT VIEW folded")[0])
        files = [
            str(store / key)
            for (key,) in nodes[0].sql(
                "SELECT tiered_file FROM system.segments WHERE stream = 'logs'"
            )
        ]
        direct = TOTALS.replace("logs", f"read_parquet({files})")
        self.assertEqual(duckdb.sql(f"{direct} ORDER BY 1").fetchall(), totals(120_000))

        nodes[0].run("backup", "create", str(backups))
        restored = Node()
        restored.run("backup", "restore", str(backups), "--data-dir=data", online=False)
        self.assertEqual(self.enterContext(restored).sql(f"{TOTALS} ORDER BY 1"), totals(120_000))

    def test_deleted_expired_dropped_and_orphaned_events_leave_the_store(self):
        store = self.directory()
        node = self.enterContext(Node(f"--tier-url=file://{store}", "--query-timeout=3s", *SEALING))
        node.sql(f"{STREAM}; INSERT INTO logs VALUES (1, 0, 'private'), (2, 0, 'a'), (3, 0, 'b')")
        self.evicted(node, 3)

        def lines():
            files = [pyarrow.parquet.read_table(path) for path in store.rglob("*.parquet")]
            return sorted(str(line) for file in files for line in file["line"].to_pylist())

        self.assertEqual(lines(), ["a", "b", "private"])
        orphan = next(store.rglob("*.parquet"))
        orphan.with_name("0-0-99999.parquet").write_bytes(orphan.read_bytes())
        node.sql("DELETE FROM logs WHERE n = 1")
        until(lambda: self.assertEqual(lines(), ["None", "a", "b"]))
        self.assertEqual(node.sql("SELECT line FROM logs ORDER BY n"), [("a",), ("b",)])
        node.sql("ALTER STREAM logs SET (retention = '1 second')")
        until(lambda: self.assertEqual(lines(), []))
        node.sql(
            "ALTER STREAM logs SET (retention = 'forever'); INSERT INTO logs VALUES (4, 0, 'c')"
        )
        until(lambda: self.assertEqual(lines(), ["c"]))
        node.sql("DROP STREAM logs")
        until(lambda: self.assertEqual([it for it in store.rglob("*") if it.is_file()], []))

    def test_an_outage_stops_neither_ingest_nor_local_reads(self):
        azure = self.enterContext(Azurite())
        node = Node("--tier-url=az://lake/tier", *SEALING)
        node.options["env"] = {
            "AZURE_STORAGE_ENDPOINT": azure.endpoint,
            "AZURE_STORAGE_ACCOUNT": "test",
            "AZURE_STORAGE_KEY": STORE_KEY,
        }
        self.enterContext(node).sql(STREAM)
        insert(node, 0, 1000)
        self.evicted(node, 1000)
        with azure.frozen():
            insert(node, 1000, 2000)
            until(lambda: metric(node, "tier_failing") == 1)
            self.assertIn("tiered storage", node.error(TOTALS))
            node.sql(f"CREATE MATERIALIZED VIEW folded AS {TOTALS}")
            insert(node, 2000, 3000)
            recent = "SELECT count(*), min(length(line)) FROM logs WHERE n >= 1000"
            self.assertEqual(node.sql(recent), [(2000, 132)])
            self.assertEqual(metric(node, "partitions_damaged"), 0)
        self.evicted(node, 3000)
        found = once_available(lambda: node.sql("SELECT * FROM folded ORDER BY 1"))
        self.assertEqual(found, totals(3000))

    def test_damage_is_never_read_and_a_stub_is_fetched_again(self):
        store = self.directory()
        node = self.enterContext(Node(f"--tier-url=file://{store}", *SEALING))
        node.sql(STREAM)
        insert(node, 0, 1000)
        self.evicted(node, 1000)
        node.kill()
        for stub in node.folder.glob("data/segments/*/*.parquet"):
            stub.write_bytes(stub.read_bytes()[:-20])
        file = next(store.rglob("*.parquet"))
        intact = file.read_bytes()
        file.write_bytes(intact[:100] + bytes([intact[100] ^ 1]) + intact[101:])
        node.start()

        def read_damaged() -> None:
            """Other errors may come first, until the stubs are fetched. Rows may not."""
            with self.assertRaises(psycopg.Error) as refusal:
                node.sql(TOTALS)
            if "do not match their checksums" not in str(refusal.exception):
                raise refusal.exception

        once_available(read_damaged)
        file.write_bytes(intact)
        self.assertEqual(node.sql(f"{TOTALS} ORDER BY 1"), totals(1000))

    def test_events_stay_on_disk_for_the_local_retention(self):
        store = self.directory()
        node = self.enterContext(Node(f"--tier-url=file://{store}", *SEALING))
        node.sql(STREAM.replace("1 second", "1 hour").replace("partitions = 2", "partitions = 1"))
        insert(node, 0, 300_000)
        until(lambda: list(store.rglob("stub-*")) != [])
        self.assertEqual(node.sql(f"{TOTALS} ORDER BY 1"), totals(300_000))
        self.assertEqual(metric(node, "tier_read_bytes"), 0)
        node.sql("ALTER STREAM logs SET (local_retention = '1 second')")
        self.assertIn("local_retention = '1 second'", node.sql("SHOW CREATE STREAM logs")[0][-1])
        self.evicted(node, 300_000)
        self.assertEqual(node.sql(f"{TOTALS} ORDER BY 1"), totals(300_000))

    def test_a_deleted_value_is_in_no_file_of_the_node_or_the_store(self):
        store, secret, timeout = self.directory(), "~m3%tY7!bR9?", 3
        node = Node(f"--tier-url=file://{store}", f"--query-timeout={timeout}s", *SEALING)
        self.enterContext(node).sql(STREAM.replace("partitions = 2", "partitions = 1"))
        node.sql(f"INSERT INTO logs VALUES (1, 0, '{secret}'), (2, 0, 'Hc2+nF6=dL4~')")
        self.evicted(node, 2)
        node.kill()
        node.start()
        self.assertEqual(len(files_with(store, secret)), 2, "the file and its stub")
        self.assertIn(".sst", [path.suffix for path in files_with(node.folder / "data", secret)])
        node.sql("DELETE FROM logs WHERE n = 1")

        def left():
            return files_with(store, secret) + files_with(node.folder / "data", secret)

        # The segment age, the wait of a replaced object, and time to rewrite.
        until(lambda: self.assertEqual(left(), []), 1 + 1.1 * timeout + 15)
        self.assertEqual(len(files_with(store, "Hc2+nF6=dL4~")), 2)

    def test_a_copy_changes_nothing_in_the_store_until_it_is_given_the_directory(self):
        store = self.directory()
        flags = [f"--tier-url=file://{store}", "--query-timeout=3s", *SEALING]
        live, recovered, plain = self.enterContext(Node(*flags)), Node(*flags), Node(*flags)
        live.sql(STREAM)
        insert(live, 0, 100)
        self.evicted(live, 100)
        live.kill()
        for copy in [recovered, plain]:
            shutil.copytree(live.folder / "data", copy.folder / "data")
        live.start()
        insert(live, 100, 200)
        self.evicted(live, 200)
        report = offline(recovered, "recover", "--data-dir=data")
        before = uploads(store)

        for copy in [recovered, plain]:
            self.enterContext(copy)
            self.assertEqual(copy.sql(f"{TOTALS} ORDER BY 1"), totals(100))
            insert(copy, 100, 150)
        plain.sql("DROP STREAM logs")
        time.sleep(6)
        self.assertEqual(uploads(store), before)
        self.assertEqual(metric(recovered, "tier_failing"), 1)
        self.assertIn("belongs to cluster", recovered.output())
        self.assertEqual(metric(live, "tier_failing"), 0)

        # The directory of an earlier release has no owner, and still is not the copy's.
        plain.kill()
        live.kill()
        recovered.kill()
        next(store.glob("*/owner")).unlink()
        recovered.start()
        until(lambda: "from which this was recovered" in recovered.output())
        recovered.run(*claim_in(report, store), online=False)
        self.evicted(recovered, 150)
        self.assertEqual(recovered.sql(f"{TOTALS} ORDER BY 1"), totals(150))
        live.start()
        until(lambda: "belongs to cluster" in live.output())

    def test_a_copy_of_a_stopped_node_only_reads_and_a_renamed_directory_goes_on(self):
        store = self.directory()
        flags = [f"--tier-url=file://{store}", *SEALING]
        original, renamed, copy = self.enterContext(Node(*flags)), Node(*flags), Node(*flags)
        original.sql(STREAM)
        insert(original, 0, 100)
        self.evicted(original, 100)
        original.kill()
        subprocess.run(["cp", "-a", original.folder / "data", copy.folder], check=True)
        before = uploads(store)
        insert(self.enterContext(copy), 100, 150)
        until(lambda: "from which this was copied" in copy.output(), 20)
        until(lambda: metric(copy, "tier_waiting_bytes") > 0)
        self.assertEqual(copy.sql(f"{TOTALS} ORDER BY 1"), totals(150))
        self.assertEqual(uploads(store), before)

        (original.folder / "data").rename(renamed.folder / "data")
        insert(self.enterContext(renamed), 100, 200)
        self.evicted(renamed, 200)
        renamed.kill()

        copy.run(*claim_in(copy.output(), store), online=False)
        self.evicted(copy, 150)
        copy.kill()
        copy.start()
        insert(copy, 150, 160)
        self.evicted(copy, 160)
        self.assertEqual(copy.sql(f"{TOTALS} ORDER BY 1"), totals(160))

    def test_a_node_that_joins_a_copy_of_a_snapshot_changes_nothing_in_the_store(self):
        store = self.directory()
        flags = [f"--tier-url=file://{store}", "--query-timeout=2s", *SEALING]
        original, copy = self.enterContext(Node(*flags)), Node(*flags)
        original.sql(STREAM.replace("partitions = 2", "partitions = 2, replicas = 1"))
        insert(original, 0, 100)
        self.evicted(original, 100)
        original.kill()
        shutil.copytree(original.folder / "data", copy.folder / "data")
        # A link has the birth time of its file, as a snapshot does.
        lease = copy.folder / "data/tier-lease"
        lease.unlink()
        lease.hardlink_to(original.folder / "data/tier-lease")
        before = uploads(store)
        self.enterContext(copy)
        until(lambda: "from which this was copied" in copy.output(), 20)

        joined = self.enterContext(Node(*flags, seed=copy))
        self.decommission(copy, joined)
        self.assertEqual(joined.sql(f"{TOTALS} ORDER BY 1"), totals(100))
        joined.sql("DROP STREAM logs")
        time.sleep(5)
        self.assertEqual(uploads(store), before)
        self.assertEqual(metric(joined, "tier_failing"), 1)
        self.assertIn("node 1 may", joined.output())

        joined.run(*claim_in(joined.output(), store), online=False)
        until(lambda: uploads(store) == {})
        until(lambda: metric(joined, "tier_failing") == 0)

    def test_a_node_on_another_volume_uploads_but_deletes_nothing(self):
        store = self.directory()
        node = self.enterContext(Node(f"--tier-url=file://{store}", "--query-timeout=2s", *SEALING))
        node.sql(STREAM)
        insert(node, 0, 100)
        self.evicted(node, 100)
        node.kill()
        # The id of the volume ends the record, after the path.
        lease = node.folder / "data/tier-lease"
        record = lease.read_bytes()
        end = 21 + int.from_bytes(record[17:21], "little")
        lease.write_bytes(record[:end] + b"\x05\0\0\0other")
        node.start()
        insert(node, 100, 200)
        self.evicted(node, 200)
        before = uploads(store)
        node.sql("DROP STREAM logs")
        time.sleep(5)
        self.assertEqual(uploads(store), before)
        self.assertEqual(metric(node, "tier_failing"), 1)
        node.run(*claim_in(node.output(), store), online=False)
        until(lambda: uploads(store) == {})

    def test_a_copy_holds_its_sinks_until_it_is_given_the_directory(self) -> None:
        store = self.directory()
        target = self.directory()
        flags = [f"--tier-url=file://{store}", f"--import-dir={target}", *SEALING]
        original = self.enterContext(Node(*flags))
        original.sql(f"{STREAM}; CREATE SINK lake FROM logs INTO 'out' WITH (interval = '100ms')")
        insert(original, 0, 100)
        self.evicted(original, 100)

        def exported() -> int:
            return sum(len(pyarrow.parquet.read_table(it)) for it in target.rglob("*.parquet"))

        until(lambda: exported() == 100)
        original.kill()
        copy = Node(*flags)
        shutil.copytree(original.folder / "data", copy.folder / "data")
        insert(self.enterContext(copy), 100, 150)
        until(lambda: self.assertIn("tier claim", str(copy.status("sink", "lake"))), 15)
        self.assertEqual(exported(), 100)
        copy.run(*claim_in(copy.status("sink", "lake")[1], store), online=False)
        until(lambda: exported() == 150)

    def test_a_copy_that_drops_a_source_leaves_the_slot_to_the_original(self) -> None:
        postgres = self.enterContext(Postgres())
        postgres.sql("CREATE TABLE t (n int PRIMARY KEY)")
        flags = [f"--tier-url=file://{self.directory()}", allow(postgres), *SEALING]
        original = self.enterContext(Node(*flags))
        original.sql(f"""{STREAM}; {postgres.server("shop")}; CREATE FOREIGN TABLE t SERVER shop;
            CREATE SOURCE s FROM t INTO kept""")
        insert(original, 0, 100)
        self.evicted(original, 100)
        until(lambda: self.assertEqual(original.status("source", "s"), ("running", "")))
        original.kill()
        copy = Node(*flags)
        shutil.copytree(original.folder / "data", copy.folder / "data")
        notices = self.enterContext(copy).noticed("DROP SOURCE s")[1]
        counts = "SELECT count(*), (SELECT count(*) FROM pg_publication) FROM pg_replication_slots"
        self.assertEqual(postgres.sql(counts), [(1, 1)])
        self.assertIn("this node is a copy", notices)
        original.start()
        original.sql("DROP SOURCE s")
        self.assertEqual(postgres.sql(counts), [(0, 0)])

    def test_a_replica_keeps_the_last_copy_and_uploads_it_again(self):
        store = self.directory()
        nodes = self.three_nodes(f"--tier-url=file://{store}", *SEALING)
        nodes[0].sql(
            STREAM.replace("1 second", "1 hour").replace("partitions = 2", "partitions = 3")
        )
        insert(nodes[0], 0, 1000)
        sealed = "SELECT sum(events) FROM system.segments WHERE stream = 'logs'"
        until(lambda: all(node.sql(sealed) == [(1000,)] for node in nodes))
        nodes[2].kill()
        once_available(lambda: nodes[0].sql("ALTER STREAM logs SET (local_retention = '1 second')"))
        for node in nodes[:2]:
            self.evicted(node, 1000)
        missing, flipped, short = (min(store.rglob(f"{number}-*.parquet")) for number in range(3))
        missing.unlink()
        intact = flipped.read_bytes()
        flipped.write_bytes(intact[:100] + bytes([intact[100] ^ 1]) + intact[101:])
        short.write_bytes(b"")

        nodes[2].start()
        self.evicted(nodes[2], 1000)
        query = "SELECT count(DISTINCT line), sum(n) FROM logs"
        for node in nodes:
            found = once_available(lambda node=node: node.sql(query), 20)
            self.assertEqual(found, [(1000, 499_500)])
            until(lambda node=node: metric(node, "tier_lost_files") == 0)
        self.assertIn("replaced a file that tiered storage had lost", nodes[2].output())

    def test_a_lost_file_is_reported_and_its_events_can_be_given_up(self):
        store, backups = self.directory(), str(self.directory())
        node = self.enterContext(Node(f"--tier-url=file://{store}", *SEALING))
        node.sql(
            STREAM.replace("partitions = 2", "partitions = 1").replace("INT,", "INT NOT NULL,")
        )
        insert(node, 0, 100)
        self.evicted(node, 100)
        [file] = store.rglob("*.parquet")
        node.kill()
        file.unlink()
        node.start()
        until(lambda: metric(node, "tier_lost_files") == 1, 10)
        give_up = "DELETE FROM logs WHERE _partition = 0 AND _offset >= 0 AND _offset < 100"
        self.assertIn(give_up, node.output())
        with self.assertRaisesRegex(psycopg.errors.DataCorrupted, f"has lost .*{file.name}"):
            node.sql(TOTALS)
        refusal = offline(node, "backup", "create", backups, f"--addr={node.client}")
        self.assertRegex(refusal, "_offset >= 0 AND _offset < 100: tiered storage has lost.*DELETE")

        # A file that cannot be written again holds up no other.
        node.sql("DELETE FROM logs WHERE _offset = 7")
        insert(node, 0, 50)
        self.evicted(node, 150)
        node.sql(give_up)
        self.assertEqual(node.sql(f"{TOTALS} ORDER BY 1"), totals(50))
        until(lambda: metric(node, "tier_lost_files") == 0)
        node.sql(f"CREATE MATERIALIZED VIEW folded AS {TOTALS}")
        self.assertEqual(node.sql("SELECT * FROM folded ORDER BY 1"), totals(50))
        node.run("backup", "create", backups)

    def test_a_deletion_keeps_the_notice_of_a_suspect_view(self) -> None:
        node = self.enterContext(Node("--hold-cluster-version=10"))
        node.sql("""CREATE STREAM s (p INT); ALTER STREAM s RENAME p TO old, ADD p INT;
            CREATE MATERIALIZED VIEW f AS SELECT sum(p) AS p FROM s; INSERT INTO s VALUES (1, 2)""")
        marker = node.folder / "data/views-checked"
        node.flags.remove("--hold-cluster-version=10")
        # Only the first start checks the views.
        for _ in range(2):
            node.kill()
            node.start()
            until(marker.exists)
        suspects = "SELECT DISTINCT id FROM system.views WHERE notice LIKE '%wrong column%'"
        [(first,)] = node.sql(suspects)
        node.sql("DELETE FROM s")
        until(lambda: self.assertEqual(len(node.sql(f"{suspects} AND id > {first}")), 1), 10)
        node.sql("CREATE OR REPLACE MATERIALIZED VIEW f AS SELECT sum(old) AS p FROM s")
        until(lambda: self.assertEqual(node.sql(suspects), []))

    def test_a_lost_file_can_be_given_up_under_a_view_of_expired_events(self) -> None:
        store = self.directory()
        node = self.enterContext(Node(f"--tier-url=file://{store}", *SEALING))
        node.sql(STREAM.replace("partitions = 2", "partitions = 1"))
        node.sql(f"CREATE MATERIALIZED VIEW folded AS {TOTALS}")
        insert(node, 0, 10)
        self.evicted(node, 10)
        self.assertEqual(node.sql("SELECT * FROM folded ORDER BY 1"), totals(10))
        node.sql("ALTER STREAM logs SET (retention = '1 second')")
        # Retention waits for the view's checkpoint, which an orderly stop writes.
        node.kill(signal.SIGTERM)
        node.start()
        until(lambda: node.sql("SELECT count(*) FROM logs") == [(0,)])
        node.sql("ALTER STREAM logs SET (retention = '30 days')")
        insert(node, 0, 100)
        self.evicted(node, 100)
        node.kill()
        for file in store.rglob("*.parquet"):
            file.unlink()
        node.start()
        until(lambda: metric(node, "tier_lost_files") == 1)
        give_up = "DELETE FROM logs WHERE _partition = 0 AND _offset >= 10 AND _offset < 110"
        node.sql("REBUILD VIEW folded WITH (accept_history_loss = true)")
        once_available(lambda: node.sql(give_up), 10)
        insert(node, 0, 50)
        # The old generation serves until the rebuild has caught up.
        until(lambda: node.sql("SELECT count(DISTINCT id) FROM system.views") == [(1,)])
        self.assertEqual(node.sql("SELECT * FROM folded ORDER BY 1"), totals(50))

    def test_a_mistyped_url_gets_no_events_and_a_store_without_an_owner_goes_on(self):
        store, wrong = self.directory(), self.directory()
        node = self.enterContext(Node(f"--tier-url=file://{store}", *SEALING))
        node.sql(STREAM)
        insert(node, 0, 100)
        self.evicted(node, 100)
        node.kill()
        node.flags[0] = f"--tier-url=file://{wrong}"
        node.start()
        insert(node, 100, 200)
        until(
            lambda: metric(node, "tier_failing") == 1 and metric(node, "tier_waiting_bytes") > 0, 10
        )
        self.assertIn("correct --tier-url", node.output())
        claim = claim_in(node.output(), wrong)
        self.assertIn("does not have directory", offline(node, *claim[:-1]))
        time.sleep(2.5)
        self.assertEqual(list(wrong.iterdir()), [])

        # This is how an earlier release leaves the store.
        node.kill()
        [directory] = store.iterdir()
        (directory / "owner").unlink()
        shutil.rmtree(directory / "leases")
        (node.folder / "data/tier-lease").unlink()
        node.flags[0] = f"--tier-url=file://{store}"
        node.start()
        self.evicted(node, 200)
        self.assertEqual(node.sql(f"{TOTALS} ORDER BY 1"), totals(200))
        self.assertTrue((directory / "owner").exists())
