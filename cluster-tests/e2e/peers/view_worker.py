"""What keeping an aggregate costs a peer, driven over stdin and stdout: a JSON line in, one out.

view_worker.py ENGINE STATE_DIR

ENGINE is clickhouse (chdb: a materialized view into an AggregatingMergeTree) or duckdb (which keeps
nothing and computes again). Questions:

{"fold": GROUPS, "text": BOOL}  a million events into count, sum, min and max of each group, on one
                                thread; best of five
{"fresh": EVENTS.arrow, "seconds": S, "gap_ms": G}
                                single events, each read back from the view (clickhouse only)
"""
import json
import os
import sys
import time

ENGINE, STATE = sys.argv[1:3]

# As many as the node's own measurement folds between two checkpoints.
ROWS = 1 << 20
ROUNDS = 6

# The host that is appended to and asked for.
HOST = "host-0001"


def best(run):
    """The least time of some rounds; the first warms up."""
    times = []
    for _ in range(ROUNDS):
        begun = time.perf_counter()
        run()
        times.append(time.perf_counter() - begun)
    return min(times[1:])


class DuckDb:
    def __init__(self):
        import duckdb
        self.name = f"DuckDB {duckdb.__version__}"
        self.connection = duckdb.connect(":memory:")
        self.connection.execute("SET threads = 1")

    def fold(self, groups, text):
        key = f"CAST(hash(range) % {groups} AS BIGINT)"
        key = f"'customer ' || {key}" if text else key
        self.connection.execute(
            f"CREATE OR REPLACE TABLE events AS SELECT {key} AS key, "
            f"CAST(hash(range + {ROWS}) % 16777216 AS BIGINT) AS value FROM range({ROWS})")
        return best(lambda: self.connection.execute(
            "CREATE OR REPLACE TABLE folded AS SELECT key, count(*) AS n, sum(value) AS total, "
            "min(value) AS least, max(value) AS most FROM events GROUP BY key"))


class ClickHouse:
    # A part of a table is synced before its insert returns.
    DURABLE = "SETTINGS fsync_after_insert = 1, fsync_part_directory = 1"

    def __init__(self):
        import chdb
        from chdb import session
        self.name = f"ClickHouse (chdb {chdb.__version__})"
        self.session = session.Session(os.path.join(STATE, "clickhouse"))
        self.session.query("CREATE DATABASE IF NOT EXISTS peer ENGINE = Atomic")

    def number(self, sql):
        return int(str(self.session.query(sql, "TSV")).strip())

    def drop(self):
        for table in ["view", "folded", "events", "given"]:
            self.session.query(f"DROP TABLE IF EXISTS peer.{table} SYNC")

    def view(self, key, total, value, settings=""):
        """The table that the view writes to, and the view over peer.events; each column is a name
        with its type."""
        self.session.query(
            f"CREATE TABLE peer.folded ({' '.join(key)}, n SimpleAggregateFunction(sum, UInt64), "
            f"total SimpleAggregateFunction(sum, {total[1]}), "
            f"least SimpleAggregateFunction(min, {value[1]}), "
            f"most SimpleAggregateFunction(max, {value[1]})) "
            f"ENGINE = AggregatingMergeTree ORDER BY {key[0]} {settings}")
        self.session.query(
            f"CREATE MATERIALIZED VIEW peer.view TO peer.folded AS SELECT {key[0]}, count() AS n, "
            f"sum({total[0]}) AS total, min({value[0]}) AS least, max({value[0]}) AS most "
            f"FROM peer.events GROUP BY {key[0]}")

    def fold(self, groups, text):
        """Into a table that keeps no events, so that only the view costs anything."""
        self.drop()
        key_type = "String" if text else "Int64"
        key = f"toInt64(intHash64(number) % {groups})"
        key = f"concat('customer ', toString({key}))" if text else key
        columns = f"(key {key_type}, value Int64)"
        self.session.query(f"CREATE TABLE peer.given {columns} ENGINE = Memory")
        self.session.query(f"CREATE TABLE peer.events {columns} ENGINE = Null")
        self.session.query(
            f"INSERT INTO peer.given SELECT {key}, toInt64(intHash32(number) % 16777216) "
            f"FROM numbers({ROWS}) SETTINGS max_block_size = {ROWS}, "
            f"min_insert_block_size_rows = {ROWS}, max_threads = 1")
        self.view(("key", key_type), ("value", "Int64"), ("value", "Int64"))
        seconds = best(lambda: self.session.query(
            f"INSERT INTO peer.events SELECT * FROM peer.given SETTINGS max_threads = 1, "
            f"max_insert_threads = 1, max_block_size = {ROWS}, min_insert_block_size_rows = {ROWS}"))
        folded = self.number("SELECT sum(n) FROM peer.folded")
        if folded != ROUNDS * ROWS:
            raise RuntimeError(f"{ROUNDS * ROWS} events were sent, {folded} are in the view")
        return seconds

    def fresh(self, source, seconds, gap):
        """Sends one event, waits for the answer, asks the view for its host, and so on."""
        import pyarrow as pa
        self.drop()
        self.session.query(
            "CREATE TABLE peer.events (ts DateTime64(6, 'UTC'), host LowCardinality(String), "
            "service LowCardinality(String), region LowCardinality(String), "
            "method LowCardinality(String), status Int16, url String, user_id Int64, "
            "latency_ms Float64, bytes Int64) ENGINE = MergeTree "
            f"ORDER BY (toStartOfHour(ts), service, host) {self.DURABLE}")
        # The view's own table too: a crash must not take from the one what the other has.
        self.view(("host", "LowCardinality(String)"), ("bytes", "Int64"), ("latency_ms", "Float64"),
                  self.DURABLE)
        with pa.memory_map(source) as file:
            history = pa.ipc.open_file(file).read_all()
            self.session.query("INSERT INTO peer.events SELECT * FROM Python(history)")
        asked = f"SELECT sum(n) FROM peer.folded WHERE host = '{HOST}'"
        expected = self.number(asked)
        from_ack, from_sending = [], []
        end = time.perf_counter() + seconds
        while time.perf_counter() < end:
            sent = time.perf_counter()
            self.session.query(
                "INSERT INTO peer.events VALUES ('2026-11-01 12:00:00', "
                f"'{HOST}', 'svc-07', 'onprem-1', 'GET', 200, '/cart/item-00000', 7, 1.5, 100)")
            acked = time.perf_counter()
            found = self.number(asked)
            read = time.perf_counter()
            expected += 1
            if found != expected:
                raise RuntimeError(f"the view counts {found}, not {expected}")
            from_ack.append(read - acked)
            from_sending.append(read - sent)
            time.sleep(gap)
        return {
            "samples": len(from_ack),
            "from_ack_ms": [quantile(from_ack, share) for share in (0.5, 0.99)],
            "from_sending_ms": [quantile(from_sending, share) for share in (0.5, 0.99)],
        }


def quantile(seconds, share):
    ordered = sorted(seconds)
    return ordered[int((len(ordered) - 1) * share)] * 1e3


def answer(engine, question):
    if "fold" in question:
        seconds = engine.fold(question["fold"], question["text"])
        return {"events": ROWS, "seconds": seconds}
    return engine.fresh(question["fresh"], question["seconds"], question["gap_ms"] / 1e3)


def main():
    os.makedirs(STATE, exist_ok=True)
    engine = {"duckdb": DuckDb, "clickhouse": ClickHouse}[ENGINE]()
    print(json.dumps({"ready": engine.name}), flush=True)
    for line in sys.stdin:
        try:
            found = answer(engine, json.loads(line))
        except Exception as error:  # whatever a peer raises is an answer for the table
            found = {"error": f"{type(error).__name__}: {error}"[:300]}
        print(json.dumps(found), flush=True)
    # An embedded engine's threads may outlive the interpreter's own end.
    os._exit(0)


main()
