"""pandas creates, appends to and replaces tables, through SQLAlchemy's pool.

Usage: pandas_tables.py HOST:PORT.
"""

import datetime as dt
import sys

import pandas as pd
import sqlalchemy as sa

ENGINE = sa.create_engine(f"postgresql+psycopg://test@{sys.argv[1]}/alluvium", pool_pre_ping=True)

FRAME = pd.DataFrame(
    {
        "id": [1, 2],
        "Full Name": ["it's", None],
        "ratio": [0.5, None],
        "ok": [True, False],
        "day": [dt.date(2024, 2, 29), dt.date(2024, 3, 1)],
        "at": pd.to_datetime(["2024-02-29 23:59:59.5", None]),
        "seen": pd.to_datetime(["2024-03-01 00:00+02:00", "2024-03-02 00:00+02:00"], utc=True),
    }
)


def check_rows(table: str, expected: pd.DataFrame) -> None:
    """Checks that a table has the rows of a frame, with its index."""
    rows = pd.read_sql(f"SELECT * FROM {table} ORDER BY index", ENGINE, index_col="index")
    pd.testing.assert_frame_equal(rows, expected, check_dtype=False, check_names=False)


def write_three_ways(schema: str | None) -> None:
    """Creates, appends to and replaces the table `frames`."""
    table = f"{schema}.frames" if schema else "frames"
    FRAME.to_sql("frames", ENGINE, schema=schema)
    check_rows(table, FRAME)

    more = FRAME.set_axis([2, 3])
    more.to_sql("frames", ENGINE, schema=schema, if_exists="append", method="multi")
    check_rows(table, pd.concat([FRAME, more]))

    other = pd.DataFrame({"word": [table]})
    other.to_sql("frames", ENGINE, schema=schema, if_exists="replace")
    check_rows(table, other)


def failure_of(sql: str) -> str:
    """Returns the message with which a query fails."""
    try:
        pd.read_sql(sql, ENGINE)
    except (sa.exc.DBAPIError, pd.errors.DatabaseError) as error:
        return str(error)
    raise AssertionError(sql)


def main() -> None:
    """Writes namesakes in two schemas, and reads one after a mistaken query."""
    with ENGINE.begin() as connection:
        connection.execute(sa.schema.CreateSchema("lab"))
    assert "lab" in sa.inspect(ENGINE).get_schema_names()
    write_three_ways("lab")
    write_three_ways(None)

    assert 'column "wrod" does not exist' in failure_of("SELECT wrod FROM frames")
    wanted = sa.text("SELECT word FROM lab.frames WHERE index = :index")
    assert pd.read_sql(wanted, ENGINE, params={"index": 0})["word"].tolist() == ["lab.frames"]
    assert pd.read_sql_table("frames", ENGINE)["word"].tolist() == ["frames"]


main()
