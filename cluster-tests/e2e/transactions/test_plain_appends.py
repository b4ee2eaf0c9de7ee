"""A short fault delays an INSERT into a stream, which could not be repeated if it failed."""

import shutil
from concurrent.futures import wait
from contextlib import contextmanager
from functools import partial

import grpc
import pyarrow
from alluvium_client import protocol
from federation.case import Case
from federation.servers import Node, once_available, until, until_redundant

from .cluster import Network, started
from .sessions import WAIT_SECONDS, in_background

#: An owner without a quorum steps down within two seconds.
FAULT_SECONDS = 4
ROWS = 1000
DISK_BYTES = 96 << 20


class PlainAppends(Case):
    def create_stream(self, node, replicas):
        """Every node owns a partition, so an INSERT has both local and forwarded parts."""
        node.sql(f"""CREATE STREAM s (n BIGINT) PARTITION BY (n)
            WITH (partitions = 6, replicas = {replicas})""")
        owners = "SELECT count(DISTINCT owner) FROM system.partitions WHERE stream = 's'"
        until(lambda: node.sql(owners) == [(3,)])

    def insert_during(self, fault, *nodes):
        """Inserts through each node once before the fault, and once during it."""
        insert = f"INSERT INTO s SELECT n FROM generate_series(1, {ROWS}) AS g (n)"
        sessions = [self.enterContext(node.connect()) for node in nodes]
        for session in sessions:
            session.execute(insert)
        with fault:
            inserts = [in_background(partial(session.execute, insert)) for session in sessions]
            wait(inserts, FAULT_SECONDS)
        for future in inserts:
            future.result(WAIT_SECONDS)
        copies = "SELECT copies, count(*) FROM (SELECT count(*) AS copies FROM s GROUP BY n) AS c"
        found = once_available(lambda: nodes[0].sql(f"{copies} GROUP BY copies"))
        self.assertEqual(found, [(2 * len(nodes), ROWS)])

    def test_an_owner_loses_its_quorum(self):
        nodes = self.three_nodes()
        self.create_stream(nodes[0], 3)

        @contextmanager
        def frozen_followers():
            with nodes[1].frozen(), nodes[2].frozen():
                yield

        self.insert_during(frozen_followers(), nodes[0])

    def test_the_next_owner_overwrites_the_entry(self):
        nodes = [Node() for _ in range(3)]
        network = self.enterContext(Network(nodes))
        self.enterContext(started(nodes))
        self.create_stream(nodes[0], 3)
        self.insert_during(network.split(nodes[0]), nodes[0])

    def test_the_disk_of_one_owner_is_full(self):
        first = self.enterContext(Node())
        small = self.limit_disk(Node(seed=first), DISK_BYTES)
        until_redundant([first, small, self.enterContext(Node(seed=first))])
        self.create_stream(first, 1)

        @contextmanager
        def full_disk():
            # This touches the reserve of 5 %, and leaves room for the databases' own writes.
            ballast = small.folder / "data/ballast"
            ballast.write_bytes(bytes(shutil.disk_usage(ballast.parent).free - DISK_BYTES // 25))
            yield
            ballast.unlink()

        self.insert_during(full_disk(), first, small)


class BatchInParts(Case):
    def test_a_call_that_has_not_announced_parts_reads_none(self):
        node = self.enterContext(Node())
        node.sql("CREATE STREAM s (n BIGINT)")
        rows = pyarrow.table({"n": [1, 2, 3]})
        sink = pyarrow.BufferOutputStream()
        with pyarrow.ipc.new_stream(sink, rows.schema) as writer:
            writer.write_table(rows)
        whole = sink.getvalue().to_pybytes()
        channel = self.enterContext(grpc.insecure_channel(node.client))

        def send(parts, *metadata):
            messages = [{"stream": "s", "arrow_ipc": part} for part in parts]
            enclosed = iter([{"stream": "s"}, *messages, {}])
            responses = protocol.start(channel, "Ingest.AppendStream", enclosed, metadata=metadata)
            return [response.ack.event_count for response in responses]

        # An older node does the same, also with the metadata.
        self.assertRaisesRegex(grpc.RpcError, "rows are missing", send, [whole])
        self.assertEqual(send([whole[:20], whole[20:]], ("alluvium-batch-parts", "true")), [3])
        self.assertEqual(node.sql("SELECT count(*) FROM s"), [(3,)])
