"""A fold over a stream whose events expire within seconds, and from which customers are erased.

The model keeps all other events. The fold groups by the customer, so it must equal the model
whether or not retention has deleted some events by the time of a `DELETE`.
"""

import random
from collections.abc import Iterator

from .context import SQL_PROTOCOLS
from .steps import ADMIN, Reading, Statement

STREAM = "purchases"
CUSTOMER_COUNT = 5
READING = "SELECT * FROM spent"


def set_up() -> Iterator[Statement]:
    stream = f"{STREAM} (customer INTEGER NOT NULL, item INTEGER NOT NULL, cents INTEGER NOT NULL)"
    ours = f"CREATE STREAM {stream} WITH (partitions = 2, retention = '1 second')"
    yield Statement(ours, f"CREATE TABLE {stream}", is_definition=True)

    view = f"""VIEW spent AS SELECT customer, item, count(*) AS n, sum(cents)::BIGINT AS cents
        FROM {STREAM} GROUP BY customer, item"""
    yield Statement(f"CREATE MATERIALIZED {view}", f"CREATE {view}", is_definition=True)


def writes(choices: random.Random) -> Iterator[Statement]:
    """Erases a customer, between purchases of which some may be that customer's."""
    for _ in range(4):
        yield _purchase(choices)
    yield Statement(
        f"DELETE FROM {STREAM} WHERE customer = {choices.randrange(CUSTOMER_COUNT)}",
        protocol=choices.choice(SQL_PROTOCOLS),
        node=choices.randrange(3),
    )
    for _ in range(2):
        yield _purchase(choices)
    yield Statement(READING, node=choices.randrange(3))


def _purchase(choices: random.Random) -> Statement:
    row = f"{choices.randrange(CUSTOMER_COUNT)}, {choices.randrange(3)}, {choices.randrange(1000)}"
    insert = f"INSERT INTO {STREAM} VALUES ({row})"
    return Statement(insert, node=choices.randrange(3), witness=READING)


def reading() -> Reading:
    return Reading(ADMIN, READING, READING)
