"""Dataflows over a stream whose events expire within seconds. The model keeps all events.

These relations are not in the generator's catalog, so no action alters or rebuilds them. The views
have no shards, because a recovery loses the shards that the survivor does not have.
"""

import random
from collections.abc import Iterator

from .context import SQL_PROTOCOLS
from .steps import ADMIN, Reading, Statement

STREAM = "visits"
PAGE_COUNT = 6
SECTION_COUNT = 3
VIEWS = {
    "sections": f"""SELECT section, count(*) AS n, sum(millis)::BIGINT AS total
        FROM {STREAM} JOIN pages USING (page) GROUP BY section""",
    "slowest": f"SELECT page, millis FROM {STREAM} ORDER BY millis DESC, page LIMIT 3",
}


def set_up() -> Iterator[Statement]:
    """Creates the views before the first event, so that they must reflect all."""
    stream = f"{STREAM} (page INTEGER NOT NULL, millis INTEGER NOT NULL)"
    ours = f"CREATE STREAM {stream} WITH (partitions = 2, retention = '1 second')"
    yield Statement(ours, f"CREATE TABLE {stream}", is_definition=True)

    table = "CREATE TABLE pages (page INTEGER PRIMARY KEY, section INTEGER)"
    yield Statement(f"{table} WITH (history = '2 seconds')", table, is_definition=True)
    rows = ", ".join(f"({page}, {page % SECTION_COUNT})" for page in range(PAGE_COUNT))
    yield Statement(f"INSERT INTO pages VALUES {rows}")

    for name, query in VIEWS.items():
        view = f"VIEW {name} AS {query}"
        yield Statement(f"CREATE MATERIALIZED {view}", f"CREATE {view}", is_definition=True)


def writes(choices: random.Random) -> Iterator[Statement]:
    """Adds visits, and moves a page, which takes its expired visits to another section."""
    for _ in range(2):
        row = f"({choices.randrange(PAGE_COUNT)}, {choices.randrange(1000)})"
        # The event may expire at once, so a view must show whether it was appended.
        yield Statement(
            f"INSERT INTO {STREAM} VALUES {row}",
            protocol=choices.choice(SQL_PROTOCOLS),
            node=choices.randrange(3),
            witness="SELECT * FROM sections",
        )
    section = choices.randrange(SECTION_COUNT)
    page = choices.randrange(PAGE_COUNT)
    move = f"UPDATE pages SET section = {section} WHERE page = {page}"
    yield Statement(move, node=choices.randrange(3))


def readings() -> Iterator[Reading]:
    for name in VIEWS:
        sql = f"SELECT * FROM {name}"
        yield Reading(ADMIN, sql, sql)
