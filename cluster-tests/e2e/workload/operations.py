"""Carries out the faults: kills, changes of membership, backups, recoveries, sources and sinks."""

import signal
from collections import Counter

import pyarrow.parquet
from federation.servers import once_available, until

from .comparison import Difference, require_equal
from .deployment import Deployment
from .model import Model
from .source import Source

NODES = 3
#: The query of the view that a sink mirrors to PostgreSQL.
MIRRORED = "SELECT id % 10 AS bucket, count(*) AS events FROM {} GROUP BY 1"


class Operator:
    """Each public method is an action that a `Fault` can name."""

    def __init__(self, deployment: Deployment, model: Model) -> None:
        self.deployment = deployment
        self.model = model
        self.backups = str(deployment.folder / "backups")
        self.archived_stream: str | None = None
        self.source = Source(deployment, model.server)

    def grow(self) -> None:
        """Adds nodes until the cluster has its size."""
        while len(self.deployment.members) < NODES:
            self.join()
        self.deployment.await_balance()

    def join(self) -> None:
        self.deployment.new_node().start()

    def decommission(self, node: int) -> None:
        leaving = self.deployment.members[node]
        name = next(flag for flag in leaving.flags if flag.startswith("--name="))
        words = ["node", "decommission", name.removeprefix("--name=")]
        self.deployment.command(*words, node=self.deployment.members[-1])
        self.deployment.discard(leaving)
        self.deployment.await_balance()

    def kill(self, node: int) -> None:
        self.deployment.node(node).kill()

    def kill_all(self) -> None:
        for node in self.deployment.running:
            node.kill()

    def restart(self) -> None:
        self.deployment.start_stopped()
        self.deployment.await_balance()

    def back_up(self) -> None:
        self.deployment.command("backup", "create", self.backups, node=self.deployment.node(0))
        self.model.save()

    def restore(self) -> None:
        self.deployment.discard_all()
        self.model.restore()
        node = self.deployment.new_node()
        self.deployment.command("backup", "restore", self.backups, f"--data-dir={node.folder}/data")
        node.start()
        self._resume_sinks()
        self.source.resume()
        self.grow()

    def recover(self, node: int, table: str) -> None:
        """Keeps one node. `table` has one replica, and loses the partitions of the others."""
        survivor = self.deployment.node(node)
        # The survivor must have all other events, which a read of each stream waits for.
        for [name] in survivor.sql("SELECT name FROM system.streams"):
            once_available(lambda name=name: survivor.sql(f"SELECT count(*) FROM {name}"))
        remote = f"""SELECT partition FROM system.partitions
            WHERE stream = '{table}' AND state = 'on other nodes'"""
        lost = survivor.sql(f"SELECT id FROM {table} WHERE _partition IN ({remote})")
        self.model.execute(f"DELETE FROM {table} WHERE id = ANY('{{{_listed(lost)}}}')")

        for other in [member for member in self.deployment.members if member is not survivor]:
            self.deployment.discard(other)
        survivor.kill(signal.SIGKILL)
        report = self.deployment.command("recover", f"--data-dir={survivor.folder}/data")
        _, _, claim = report.partition("alluvium tier claim TIER_URL")
        if claim:
            url = f"file://{self.deployment.folder}/tier"
            self.deployment.command("tier", "claim", url, *claim.split(), "--empty")
        survivor.flags = [flag for flag in survivor.flags if not flag.startswith("--seeds=")]
        survivor.start()
        self._resume_sinks()
        self.source.resume()

    def expire(self, stream: str) -> None:
        """Shortens a stream's retention, and waits until no node has any of its events."""
        self.deployment.node(0).sql(f"ALTER STREAM {stream} SET (retention = '1 second')")
        for node in self.deployment.running:
            until(lambda node=node: node.sql(f"SELECT count(*) FROM {stream}") == [(0,)], 120)

    def await_tiering(self, stream: str) -> None:
        """Waits until the store has the only copy of some events."""
        node = self.deployment.node(0)
        node.sql(f"ALTER STREAM {stream} SET (local_retention = '1 second')")
        query = f"SELECT count(tiered_file) FROM system.segments WHERE stream = '{stream}'"
        until(lambda: node.sql(query) != [(0,)])

    def create_source(self) -> None:
        self.source.create()

    def check_source(self) -> None:
        self.source.check()

    def create_sinks(self, stream: str) -> None:
        """Writes a stream to files, and mirrors a view of it to PostgreSQL."""
        self.archived_stream = stream
        server = self.model.server
        server.sql("CREATE TABLE mirror (bucket BIGINT PRIMARY KEY, events BIGINT)")
        self.deployment.node(0).sql(f"""{server.server("app")}; CREATE SCHEMA app;
            IMPORT FOREIGN SCHEMA public FROM SERVER app INTO app;
            CREATE MATERIALIZED VIEW mirrored AS {MIRRORED.format(stream)};
            CREATE SINK mirror FROM mirrored INTO app.mirror;
            CREATE SINK archive FROM {stream} INTO 'archive/' WITH (interval = '200ms')""")

    def empty_sink_target(self) -> None:
        self.model.server.sql("TRUNCATE mirror")

    def check_sinks(self) -> None:
        """Waits until both sinks have delivered everything. They are asynchronous by design."""

        def has_delivered() -> bool:
            try:
                self._compare_sinks()
            except Difference:
                return False
            return True

        try:
            until(has_delivered)
        except AssertionError:
            self._compare_sinks()

    def _compare_sinks(self) -> None:
        mirror = self.model.server.sql("SELECT bucket, events FROM mirror")
        expected = self.model.query(MIRRORED.format(self.archived_stream))
        require_equal("the sink's table", mirror, expected)

        # The files also keep events that were deleted later, or that a restore has undone.
        written: Counter[int] = Counter()
        for file in (self.deployment.files / "archive").rglob("*.parquet"):
            written.update(pyarrow.parquet.ParquetFile(file).read(["id"])["id"].to_pylist())
        events = self.model.query(f"SELECT id FROM {self.archived_stream}")
        found = [(key,) for [key] in events for _ in range(written[key])]
        require_equal("the sink's files", found, events)

    def _resume_sinks(self) -> None:
        node = self.deployment.node(0)
        once_available(lambda: node.sql("RESUME SINK mirror; RESUME SINK archive"))


def _listed(rows: list[tuple[int]]) -> str:
    return ",".join(str(key) for [key] in rows)
