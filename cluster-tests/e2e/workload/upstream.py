"""Writes and migrations in the database that the source copies.

Each is valid after any other, so the generator keeps no catalog of this database.
"""

from collections.abc import Callable, Iterator
from random import Random

TABLES = ("keyed", "parted", "keyless", "indexed")
COLUMNS = "id, amount, mood, body"
SCHEMA = """CREATE TYPE mood AS ENUM ('calm', 'glad', 'sad');
    CREATE TABLE keyless (id int NOT NULL, amount bigint, mood mood, body text);
    ALTER TABLE keyless REPLICA IDENTITY FULL;
    CREATE TABLE keyed (LIKE keyless, PRIMARY KEY (id));
    CREATE TABLE indexed (LIKE keyless, CONSTRAINT by_id UNIQUE (id));
    ALTER TABLE indexed REPLICA IDENTITY USING INDEX by_id;
    CREATE TABLE parted (LIKE keyless, PRIMARY KEY (id)) PARTITION BY RANGE (id);
    CREATE TABLE low PARTITION OF parted FOR VALUES FROM (0) TO (50);
    CREATE TABLE high PARTITION OF parted FOR VALUES FROM (50) TO (100)"""
#: PostgreSQL stores the last of these outside its row.
BODIES = (
    "NULL",
    "''",
    r"E'it''s\t\\N\né'",
    "(SELECT string_agg(md5(i::text), '') FROM generate_series(1, 300) i)",
)


def _insert(choices: Random, table: str) -> str:
    first = choices.randrange(80)
    mood = choices.choice(["'calm'", "'glad'", "'sad'", "NULL"])
    return f"""INSERT INTO {table} ({COLUMNS})
        SELECT n, {choices.randrange(3)}, {mood}, {choices.choice(BODIES)}
        FROM generate_series({first}, {first + 20}) n ON CONFLICT DO NOTHING"""


def _write(choices: Random) -> str:
    table = choices.choice(TABLES)
    some = f"id % 5 = {choices.randrange(5)}"
    is_free = f"99 - id NOT IN (SELECT id FROM {table})"
    return choices.choice(
        [
            _insert(choices, table),
            _insert(choices, table),
            f"UPDATE {table} SET amount = amount + 1 WHERE {some}",
            f"UPDATE {table} SET body = {choices.choice(BODIES)} WHERE {some}",
            f"UPDATE {table} SET id = 99 - id WHERE {some} AND {is_free}",
            f"DELETE FROM {table} WHERE {some}",
            f"SAVEPOINT undone; DELETE FROM {table}; ROLLBACK TO undone",
        ]
    )


def transaction(choices: Random) -> str:
    writes = [_write(choices) for _ in range(choices.randint(1, 8))]
    ending = "ROLLBACK" if choices.random() < 0.1 else "COMMIT"
    return "; ".join(["BEGIN", *writes, ending])


def reattach_partition(_choices: Random) -> Iterator[str]:
    yield "ALTER TABLE parted DETACH PARTITION low"
    yield "UPDATE low SET amount = amount + 7"
    yield "ALTER TABLE parted ATTACH PARTITION low FOR VALUES FROM (0) TO (50)"


def replace_partition(_choices: Random) -> Iterator[str]:
    yield "DROP TABLE high"
    yield "CREATE TABLE high PARTITION OF parted FOR VALUES FROM (50) TO (100)"


def truncate_partition(choices: Random) -> Iterator[str]:
    yield f"TRUNCATE {choices.choice(['low', 'high'])}"


def reload_table(choices: Random) -> Iterator[str]:
    table = choices.choice(TABLES)
    yield f"TRUNCATE {table}; {_insert(choices, table)}"


def rewrite_column(choices: Random) -> Iterator[str]:
    yield f"ALTER TABLE {choices.choice(TABLES)} ALTER amount TYPE bigint USING amount + 100"


def rewrite_table(choices: Random) -> Iterator[str]:
    yield f"VACUUM FULL {choices.choice(TABLES)}"


def replace_column(choices: Random) -> Iterator[str]:
    default = choices.randrange(100)
    yield f"ALTER TABLE {choices.choice(TABLES)} DROP amount, ADD amount bigint DEFAULT {default}"


def swap_labels(choices: Random) -> Iterator[str]:
    first, second = choices.sample(["calm", "glad", "sad"], 2)
    for old, new in [(first, "spare"), (second, first), ("spare", second)]:
        yield f"ALTER TYPE mood RENAME VALUE '{old}' TO '{new}'"


def change_identity(choices: Random) -> Iterator[str]:
    table = choices.choice(["keyed", "parted", "low", "high"])
    yield f"ALTER TABLE {table} REPLICA IDENTITY {choices.choice(['FULL', 'DEFAULT'])}"


def leave_publication(_choices: Random) -> Iterator[str]:
    yield """DO $$ DECLARE publication text; BEGIN
        FOR publication IN SELECT pubname FROM pg_publication_tables WHERE tablename = 'keyed' LOOP
            EXECUTE format('ALTER PUBLICATION %I DROP TABLE keyed', publication);
            UPDATE keyed SET amount = amount + 1;
            EXECUTE format('ALTER PUBLICATION %I ADD TABLE keyed', publication);
        END LOOP; END $$"""


ACTIONS: dict[str, Callable[[Random], Iterator[str]]] = {
    action.__name__: action
    for action in [
        reattach_partition,
        replace_partition,
        truncate_partition,
        reload_table,
        rewrite_column,
        rewrite_table,
        replace_column,
        swap_labels,
        change_identity,
        leave_publication,
    ]
}
