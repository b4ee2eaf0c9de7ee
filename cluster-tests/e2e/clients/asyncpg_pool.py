"""asyncpg, which sends every parameter in binary as the type that the server describes.

Usage: asyncpg_pool.py HOST:PORT. Exits with 0 if all checks pass.
"""

import asyncio
import datetime
import decimal
import io
import sys

import asyncpg

AT = datetime.datetime(2024, 7, 1, 12, tzinfo=datetime.UTC)

# Each statement with the types of its parameters.
INFERRED = {
    "SELECT $1::bigint, CAST($2 AS DATE), $3::text::int, $4::int[]": "int8 date text int4[]",
    "SELECT id FROM rides WHERE city = $1 LIMIT $2 OFFSET $3": "text int8 int8",
    "SELECT id FROM rides WHERE id = ANY($1) AND city <> ALL($2)": "int8[] text[]",
    "SELECT id FROM rides WHERE $2 AND (id = $1 OR $1 IS NULL)": "int8 bool",
    "SELECT coalesce(id, $1), CASE WHEN $2 THEN at ELSE $3 END FROM rides": "int8 bool timestamptz",
    "SELECT left(city, $1), round(fare, $2) FROM rides WHERE id > $3": "int4 int4 int8",
    "SELECT date_trunc($1, at), at + $2 FROM rides WHERE id > $3": "text interval int8",
    "SELECT id FROM rides WHERE at + $1 > now() - $2 * INTERVAL '1 day'": "interval float8",
    "SELECT at AT TIME ZONE $1, to_char(at, $2) FROM rides WHERE id > $3": "text text int8",
    "SELECT id FROM rides WHERE lower(city) = lower($1) AND fare < $2": "text numeric",
    "SELECT * FROM generate_series(1, $1::bigint) FETCH FIRST $2 ROWS ONLY": "int8 int8",
    "INSERT INTO rides (id, city, at) VALUES ($1, upper($2), $3)": "int8 text timestamptz",
}


async def fails(error, call):
    try:
        await call
    except error:
        return
    raise AssertionError(f"no {error.__name__}")


async def parameters(pool):
    rows = [(id, f"city {id % 3}", decimal.Decimal(id) / 4, AT, [id, None]) for id in range(100)]
    await pool.executemany("INSERT INTO rides VALUES ($1, $2, $3, $4, $5)", rows[:3])
    await pool.copy_records_to_table("rides", records=rows[3:])
    sql = "SELECT * FROM rides WHERE id = ANY($1) ORDER BY id LIMIT $2 OFFSET $3"
    found = await pool.fetch(sql, [1, 2, 50, 99], 2, 1)
    assert [tuple(row) for row in found] == [rows[2], rows[50]], found
    assert await pool.fetchval("SELECT $1::bigint + 1", 41) == 42
    assert len(await pool.fetch("SELECT id FROM rides FETCH FIRST $1 ROWS ONLY", 7)) == 7
    async with pool.acquire() as db:
        for sql, types in INFERRED.items():
            found = [it.name for it in (await db.prepare(sql)).get_parameters()]
            assert found == types.split(), (sql, found)


async def long_numbers(pool):
    """asyncpg sends the float 19.99 as a NUMERIC of 50 digits."""
    price = await pool.fetchval("SELECT $1::numeric(10, 2)", 19.99)
    assert price == decimal.Decimal("19.99"), price
    prices = await pool.fetchval("SELECT $1::numeric(10, 2)[]", [19.99, 1234567.5, None])
    assert prices == [decimal.Decimal("19.99"), decimal.Decimal("1234567.50"), None], prices
    sql = "SELECT id FROM rides WHERE fare = ANY($1) ORDER BY id"
    found = await pool.fetch(sql, [0.1, 0.25, 24.75, 1234567])
    assert [row["id"] for row in found] == [1, 99], found


async def mistakes(pool):
    await fails(asyncpg.UndefinedTableError, pool.fetch("SELECT * FROM ride WHERE id = $1", 1))
    await fails(asyncpg.PostgresSyntaxError, pool.fetch("SELECT 1 +"))
    async with pool.acquire() as db, db.transaction(readonly=True):
        await fails(asyncpg.ReadOnlySQLTransactionError, db.execute("DROP STREAM rides"))


async def cursors(pool):
    async with pool.acquire() as db, db.transaction():
        cursor = await db.cursor("SELECT id FROM rides WHERE id >= $1 ORDER BY id", 10)
        assert await cursor.forward(5) == 5
        assert [row["id"] for row in await cursor.fetch(2)] == [15, 16]
    output = io.BytesIO()
    await pool.copy_from_query("SELECT id, city FROM rides WHERE id = 4", output=output)
    assert output.getvalue() == b"4\tcity 1\n", output.getvalue()


async def main():
    url = f"postgresql://test@{sys.argv[1]}/alluvium"
    settings = {"timezone": "Asia/Tokyo"}
    async with asyncpg.create_pool(url, min_size=1, max_size=1, server_settings=settings) as pool:
        await pool.execute(
            "CREATE STREAM rides "
            "(id BIGINT, city TEXT, fare NUMERIC(10, 2), at TIMESTAMPTZ, stops INTEGER[])"
        )
        # The pool resets a session that it takes back.
        await pool.execute("SET TIME ZONE 'UTC'")
        assert await pool.fetchval("SHOW TimeZone") == "Asia/Tokyo"
        for check in (parameters, long_numbers, mistakes, cursors):
            await check(pool)
    print("ok")


asyncio.run(main())
