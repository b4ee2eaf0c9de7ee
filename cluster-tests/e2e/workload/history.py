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
#: This exceeds the rows of one subtotal of a running total.
FIRST_VISIT_COUNT = 40
#: The time for which a visit at the very edge stays in the view `recent`.
EDGE_SECONDS = 0.5
#: The times of visits: well within that view, well outside it, and at its edge.
TIMES = [
    "now()",
    "now() - INTERVAL '2000 hours'",
    f"now() - INTERVAL '1000 hours' + INTERVAL '{EDGE_SECONDS} seconds'",
]

VIEWS = {
    "sections": f"""SELECT section, count(*) AS n, sum(millis)::BIGINT AS total
        FROM {STREAM} JOIN pages USING (page) GROUP BY section""",
    "slowest": f"SELECT page, millis FROM {STREAM} ORDER BY millis DESC, page LIMIT 3",
    "recent": f"""SELECT page, count(*) AS n FROM {STREAM}
        WHERE at > now() - INTERVAL '1000 hours' GROUP BY page""",
    "gaps": f"""SELECT page, millis - lag(millis) OVER (PARTITION BY page ORDER BY millis) AS gap
        FROM {STREAM}""",
    "running": f"SELECT millis, sum(millis) OVER (ORDER BY millis)::BIGINT AS total FROM {STREAM}",
    "slow_pages": "SELECT page, count(*) AS n FROM slow_visits GROUP BY page",
    "next_faster": f"""SELECT v.page, v.millis, f.millis AS faster FROM {STREAM} v
        ASOF JOIN {STREAM} f MATCH_CONDITION (v.millis > f.millis) ON v.page = f.page""",
    "arrivals": f"""SELECT v.page, v.millis, p.section FROM {STREAM} v
        JOIN pages FOR SYSTEM_TIME AS OF v._appended_at p ON v.page = p.page""",
}
#: The model's queries for the joins that PostgreSQL lacks.
MODELS = {
    "next_faster": f"""SELECT page, millis,
        (SELECT max(f.millis) FROM {STREAM} f WHERE f.page = v.page AND f.millis < v.millis)
        FROM {STREAM} v""",
    "arrivals": f"SELECT page, millis, first_section FROM {STREAM}",
}


def set_up(choices: random.Random) -> Iterator[Statement]:
    """Creates the views before the first event, so that they must reflect all."""
    columns = "page INTEGER NOT NULL, millis INTEGER NOT NULL, at TIMESTAMPTZ"
    ours = f"CREATE STREAM {STREAM} ({columns}) WITH (partitions = 2, retention = '1 second')"
    model = f"CREATE TABLE {STREAM} ({columns}, first_section INTEGER)"
    yield Statement(ours, model, is_definition=True)

    table = "CREATE TABLE pages (page INTEGER PRIMARY KEY, section INTEGER)"
    yield Statement(f"{table} WITH (history = '2 seconds')", table, is_definition=True)
    rows = ", ".join(f"({page}, {page % SECTION_COUNT})" for page in range(PAGE_COUNT))
    yield Statement(f"INSERT INTO pages VALUES {rows}")

    plain = f"CREATE VIEW slow_visits AS SELECT page FROM {STREAM} WHERE millis >= 500"
    yield Statement(plain, is_definition=True)
    for name, query in VIEWS.items():
        ours = f"CREATE MATERIALIZED VIEW {name} AS {query}"
        model = f"CREATE VIEW {name} AS {MODELS.get(name, query)}"
        yield Statement(ours, model, is_definition=True)

    yield _fix_order(choices)
    yield _visit(choices, FIRST_VISIT_COUNT)


def writes(choices: random.Random) -> Iterator[Statement]:
    """Adds visits, and moves a page, which takes its expired visits to another section."""
    for _ in range(2):
        yield _visit(choices, 1)
    yield _fix_order(choices)
    section = choices.randrange(SECTION_COUNT)
    page = choices.randrange(PAGE_COUNT)
    move = f"UPDATE pages SET section = {section} WHERE page = {page}"
    yield Statement(move, node=choices.randrange(3))
    yield _fix_order(choices)


def _visit(choices: random.Random, count: int) -> Statement:
    """The model stores each visit with the section that its page has now."""
    rows = ", ".join(
        f"({choices.randrange(PAGE_COUNT)}, {choices.randrange(1000)}, {choices.choice(TIMES)})"
        for _ in range(count)
    )
    model = f"""INSERT INTO {STREAM} SELECT page, millis, at, section
        FROM (VALUES {rows}) new (page, millis, at) JOIN pages USING (page)"""
    # The event may expire at once, so a view must show whether it was appended.
    return Statement(
        f"INSERT INTO {STREAM} VALUES {rows}",
        model,
        protocol=choices.choice(SQL_PROTOCOLS),
        node=choices.randrange(3),
        witness="SELECT * FROM sections",
    )


def _fix_order(choices: random.Random) -> Statement:
    """Reads the temporal join, after which each write has a later append time than all before."""
    return Statement("SELECT * FROM arrivals", node=choices.randrange(3))


def pass_the_edge() -> Statement:
    """Waits until the visits at the edge have left the view `recent` on both sides."""
    return Statement("SELECT 1", f"SELECT 1 FROM pg_sleep({EDGE_SECONDS})")


def readings() -> Iterator[Reading]:
    for name in VIEWS:
        sql = f"SELECT * FROM {name}"
        yield Reading(ADMIN, sql, sql)
