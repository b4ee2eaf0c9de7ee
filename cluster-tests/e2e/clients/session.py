"""The state of a PostgreSQL session, through psycopg: settings, transactions, cursors and COPY.

Usage: session.py HOST:PORT. Exits with 0 if all checks pass.
"""

import datetime
import decimal
import ipaddress
import pathlib
import select
import sys
import time
import uuid

import psycopg
import psycopg_pool

HOST, PORT = sys.argv[1].rsplit(":", 1)
DSN = f"host={HOST} port={PORT} user=test dbname=alluvium"
NOON = datetime.datetime(2024, 7, 1, 12, tzinfo=datetime.UTC)


def connect(**options):
    return psycopg.connect(DSN, autocommit=True, **options)


def one(db, sql, *parameters):
    return db.execute(sql, parameters or None).fetchone()[0]


def text(db, sql):
    """Returns the first value as the server wrote it."""
    return db.execute(sql).pgresult.get_value(0, 0).decode()


def fails(state, run, *arguments):
    try:
        run(*arguments)
    except psycopg.Error as error:
        assert error.sqlstate == state, (error.sqlstate, state, str(error))
        return error
    raise AssertionError(f"no error {state}: {arguments}")


def copied(db, sql):
    with db.cursor().copy(sql) as copy:
        return b"".join(bytes(data) for data in copy)


def copy_in(db, sql, data):
    with db.cursor().copy(sql) as copy:
        copy.write(data)


def has_keepalive():
    """Returns true if the kernel lists an established socket of the node with timer kind 2."""
    sockets = [line.split() for line in pathlib.Path("/proc/net/tcp").read_text().splitlines()]
    ours = [it for it in sockets if it[1].endswith(f":{int(PORT):04X}") and it[3] == "01"]
    return any(it[5].startswith("02:") for it in ours)


def start_up(db):
    with connect(max_protocol_version="3.2") as newer:
        assert newer.pgconn.full_protocol_version == 30000
    with connect(options="-c TimeZone=Asia/Tokyo --statement-timeout=90s") as other:
        assert other.info.parameter_status("TimeZone") == "Asia/Tokyo"
        other.execute("SET statement_timeout = 0; RESET ALL")
        assert one(other, "SHOW statement_timeout") == "90s"
    with connect(options="-c no_such_setting=1 -c DateStyle=German") as other:
        assert other.info.parameter_status("DateStyle") == "ISO, MDY"
    for options in ("-c TimeZone=Mars/Base", "-c default_transaction_read_only=maybe"):
        fails(None, lambda options=options: connect(options=options))
    # The timer shows only once the last response is acknowledged.
    deadline = time.monotonic() + 30
    while not has_keepalive():
        assert time.monotonic() < deadline, "the node's socket has no keepalive timer"


def settings(db):
    db.execute("SET application_name = 'kept'")
    with db.transaction(force_rollback=True):
        db.execute("SET application_name = 'undone'")
        assert db.info.parameter_status("application_name") == "undone"
    assert db.info.parameter_status("application_name") == "kept"
    with db.transaction():
        db.execute("SET statement_timeout = '2min'; SET LOCAL statement_timeout = '3min'")
        assert one(db, "SELECT current_setting('statement_timeout')") == "3min"
        assert one(db, "SELECT set_config(%s, %s, true)", "app.tenant", "7") == "7"
        assert one(db, "SHOW app.tenant") == "7"
    assert one(db, "SHOW statement_timeout") == "2min"
    assert not one(db, "SELECT current_setting('app.tenant', true)")
    fails("42P01", db.execute, "SET application_name = 'lost'; SELECT * FROM nowhere")
    assert one(db, "SHOW application_name") == "kept"
    db.execute("DISCARD ALL")
    assert (one(db, "SHOW statement_timeout"), one(db, "SHOW application_name")) == ("0", "")
    db.execute("SET IntervalStyle = iso_8601; SET extra_float_digits = 0")
    assert text(db, "SELECT INTERVAL '1 day 90 minutes'") == "P1DT1H30M"
    assert text(db, "SELECT 1 / 3::float8") == "0.333333333333333"
    db.execute("SET idle_in_transaction_session_timeout = 50")
    db.execute("BEGIN")
    assert select.select([db], [], [], 60)[0], "the idle session was not ended"
    fails("25P03", db.execute, "SELECT 1")


def time_zones(db):
    for zone, shown in (
        ("'America/Los_Angeles'", "05:00:00-07"),
        ("-3", "09:00:00-03"),
        ("'UTC+3'", "09:00:00-03"),
        ("INTERVAL '+05:30' HOUR TO MINUTE", "17:30:00+05:30"),
        ("LOCAL", "12:00:00+00"),
    ):
        db.execute(f"SET TIME ZONE {zone}")
        assert text(db, "SELECT at FROM items WHERE id = 1") == f"2024-07-01 {shown}", zone
    fails("22023", db.execute, "SET TIME ZONE 'Mars/Base'")
    db.execute("SET TIME ZONE 'Europe/Berlin'")
    db.execute("CREATE STREAM times (at TIMESTAMPTZ, more TIMESTAMPTZ[])")
    rows = '2024-07-01 14:00\t{"2024-07-01 14:00","2024-07-01 12:00Z"}\n2024-07-01 13:00+01\t\\N\n'
    copy_in(db, "COPY times FROM STDIN", rows)
    db.execute("INSERT INTO times (at) VALUES (%s)", ["2024-07-01 14:00:00"])
    rows = db.execute("SELECT at, more FROM times ORDER BY more IS NULL").fetchall()
    assert rows == [(NOON, [NOON, NOON]), (NOON, None), (NOON, None)], rows
    # The first lookup leaves a plan that the second one must not use as if it were in UTC.
    db.execute("CREATE MATERIALIZED VIEW by_time AS SELECT at, count(*) n FROM times GROUP BY at")
    for at in ("2024-07-01 12:00:00+00", "2024-07-01 14:00:00"):
        assert one(db, "SELECT n FROM by_time WHERE at = %s", at) == 3, at


def read_only(db):
    db.execute("SET default_transaction_read_only = on")
    error = fails("25006", db.execute, "INSERT INTO items (id) VALUES (0)")
    assert str(error) == "cannot execute INSERT in a read-only transaction", error
    for sql in ("DROP STREAM items", "CREATE VIEW v AS SELECT 1", "CREATE ROLE r"):
        fails("25006", db.execute, sql)
    fails("25006", copy_in, db, "COPY items (id) FROM STDIN", "0\n")
    db.execute("RESET default_transaction_read_only")
    for state, sql in (
        ("25006", "RESET ALL; DROP STREAM items"),
        ("25001", "SET TRANSACTION READ WRITE"),
        ("25001", "SELECT set_config('transaction_read_only', 'off', true)"),
    ):
        db.execute("BEGIN READ ONLY; SELECT 1")
        fails(state, db.execute, sql)
        db.execute("ROLLBACK")
    assert one(db, "SHOW transaction_read_only") == "off"


def savepoints(db):
    def nested(*statements):
        with db.transaction():
            for sql in statements:
                db.execute(sql)

    notices = []
    db.execute("SET client_min_messages = warning")
    db.add_notice_handler(lambda notice: notices.append(notice.message_primary))
    with db.transaction():
        fails("42P01", nested, "SET jit = on", "SELECT * FROM nowhere")
        assert (one(db, "SHOW jit"), notices) == ("off", [])
        fails("42P01", nested, "CREATE VIEW kept AS SELECT 1 AS n", "SELECT * FROM nowhere")
        assert notices == ["changes of the catalog took effect at once and are not rolled back"]
        assert one(db, "SELECT n FROM kept") == 1
        fails("3B001", nested, "ROLLBACK TO missing")


def isolation_levels(db):
    insert = "INSERT INTO isolated VALUES (%s)"
    db.execute("CREATE STREAM isolated (n BIGINT)")
    db.execute(insert, [1])
    db.execute("SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL SERIALIZABLE")
    assert one(db, "SHOW TRANSACTION ISOLATION LEVEL") == "serializable"
    fails("0A000", db.execute, insert, [2])
    fails("0A000", copy_in, db, "COPY isolated FROM STDIN", "2\n")
    db.execute("BEGIN ISOLATION LEVEL READ COMMITTED")
    db.execute(insert, [3])
    fails("25001", db.execute, "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
    db.execute("ROLLBACK")
    assert one(db, "SELECT count(*) FROM isolated") == 1


def implicit_transactions(db):
    insert = "INSERT INTO implicit VALUES (%s)"
    db.execute("CREATE TABLE implicit (n BIGINT PRIMARY KEY)")
    fails("42P01", db.execute, "INSERT INTO implicit VALUES (1); SELECT * FROM nowhere")
    fails("23505", db.cursor().executemany, insert, [[2], [3], [2]])
    db.cursor().executemany(insert, [[4], [5]])
    with db.transaction(force_rollback=True), db.cursor("own") as cursor:
        copy_in(db, "COPY implicit FROM STDIN", "6\n")
        assert cursor.execute("SELECT max(n) FROM implicit").fetchall() == [(6,)]
    assert db.execute("SELECT n FROM implicit ORDER BY n").fetchall() == [(4,), (5,)]


def pipelines(db):
    def mistaken():
        with db.pipeline():
            db.execute("SELECT * FROM nowhere WHERE id = %s", [1]).fetchall()

    fails("42P01", mistaken)
    with db.pipeline():
        results = [db.execute("SELECT id FROM items WHERE id = %s", [id]) for id in (1, 2, 3)]
        assert [result.fetchone() for result in results] == [(1,), (2,), (3,)]


def cursors(db):
    with db.transaction(), db.cursor("numbers") as cursor:
        cursor.execute("SELECT id FROM items WHERE id > %s ORDER BY id", [10])
        assert cursor.fetchmany(2) == [(11,), (12,)]
        cursor.scroll(10_000)
        assert cursor.fetchone() == (10_013,)
        assert one(db, "FETCH ABSOLUTE 10010 FROM numbers") == 10_020
        assert len(cursor.fetchall()) == 9_980
        assert cursor.fetchone() is None
    fails("25P01", db.execute, "DECLARE c CURSOR FOR SELECT 1")
    db.execute("BEGIN; DECLARE a CURSOR FOR SELECT 1; DECLARE b CURSOR WITH HOLD FOR SELECT 2; END")
    fails("34000", db.execute, "FETCH a")
    assert one(db, "FETCH b") == 2
    fails("55000", db.execute, "FETCH PRIOR FROM b")
    declare = [f"DECLARE c{number} CURSOR FOR SELECT 1" for number in range(64)]
    fails("53400", db.execute, ";".join(declare))
    error = fails("42P01", db.execute, "DECLARE d CURSOR WITH HOLD FOR SELECT * FROM nowhere")
    assert error.diag.statement_position == "46", error.diag.statement_position
    db.execute("SET statement_timeout = '2s'")
    endless = "SELECT count(*) FROM items a, items b, items c WHERE a.id + b.id < c.id"
    fails("57014", db.execute, f"DECLARE e CURSOR FOR {endless}; FETCH e")


def copy_to(db):
    query = "(SELECT id, E'a\\t\"b' AS t, '' AS e, NULL AS n FROM items WHERE id = 1)"
    assert copied(db, f"COPY {query} TO STDOUT") == b'1\ta\\t"b\t\t\\N\n'
    assert copied(db, f"COPY {query} TO STDOUT CSV HEADER") == b'id,t,e,n\n1,"a\t""b","",\n'
    for form in ("text", "csv", "binary"):
        db.execute(f"CREATE STREAM as_{form} (id BIGINT, price NUMERIC(10, 2), at TIMESTAMPTZ)")
        data = copied(db, f"COPY items (id, price, at) TO STDOUT (FORMAT {form})")
        copy_in(db, f"COPY as_{form} FROM STDIN (FORMAT {form})", data)
        same = f"SELECT count(*) FROM items JOIN as_{form} USING (id, price, at)"
        assert one(db, same) == 20_000, form
    fails("42P01", copied, db, "COPY nowhere TO STDOUT")
    fails("22012", copied, db, "COPY (SELECT 1 / (id - 20000) FROM items) TO STDOUT")


def parameters(db):
    for value in (
        decimal.Decimal("1E-12"),
        decimal.Decimal("-1.5E+20"),
        [decimal.Decimal("9" * 30), decimal.Decimal("0.4")],
        [decimal.Decimal("0.123456789012345"), None],
        datetime.datetime(9999, 12, 31, 23, 59, 59),
        datetime.datetime(1, 1, 2, tzinfo=datetime.UTC),
        datetime.timedelta(days=-1, seconds=5),
    ):
        for mark in ("%t", "%b"):
            assert one(db, f"SELECT {mark}", value) == value, (mark, value)
    prices = "SELECT count(*) FROM items WHERE price = ANY(%s)"
    assert one(db, prices, "{1.5,2.001,3e0}") == 2
    assert one(db, "SELECT count(*) FROM items WHERE id = ANY(%s)", "{}") == 0
    db.execute("CREATE STREAM names (name TEXT)")
    name = uuid.UUID(bytes=b"sixteen letters!")
    db.execute("INSERT INTO names VALUES (%b)", [name])
    assert one(db, "SELECT name FROM names") == str(name)
    address = ipaddress.ip_address("127.0.0.1")
    fails("22P03", db.execute, "INSERT INTO names VALUES (%b)", [address])


def pool(_):
    def reset(db):
        db.execute("DISCARD ALL")

    options = {"autocommit": True}
    with psycopg_pool.ConnectionPool(DSN, min_size=1, kwargs=options, reset=reset) as sessions:
        for _ in range(2):
            with sessions.connection() as db:
                assert one(db, "SHOW TimeZone") == "UTC"
                db.execute("SET TIME ZONE 'Asia/Tokyo'")


with connect() as first:
    first.execute("CREATE STREAM items (id BIGINT, price NUMERIC(10, 2), at TIMESTAMPTZ)")
    series = "generate_series(1, 20000) AS t(i)"
    first.execute(f"INSERT INTO items SELECT i, i * 0.5, %s FROM {series}", [NOON])
CHECKS = (start_up, settings, time_zones, read_only, savepoints, pipelines, cursors, copy_to)
for check in (*CHECKS, isolation_levels, implicit_transactions, parameters, pool):
    print(f"-- {check.__name__}", flush=True)
    with connect() as session:
        check(session)
print("ok")
