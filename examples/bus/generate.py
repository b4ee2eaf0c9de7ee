"""Generated messages about merges, builds and deployments, with topics in the style of fedmsg."""

import random
import uuid
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

from alluvium_client import Row

MINUTE = timedelta(minutes=1)
PAST_MINUTES = 13
AUTHORS = ["ada", "bruno", "chen", "dara", "emil", "farah"]
SERVICES = ["api", "billing", "gateway", "search", "web"]


def rounds() -> Iterator[dict[str, list[Row]]]:
    """Yields the messages of each past minute, and then those since the last round, without end."""
    chance = random.Random(5)
    waiting: list[Row] = []
    end = datetime.now(UTC) - PAST_MINUTES * MINUTE
    while True:
        begin = end
        end = min(begin + MINUTE, datetime.now(UTC))
        for _ in range(int(40 * ((end - begin) / MINUTE) + chance.random())):
            waiting += change(chance, begin + chance.random() * (end - begin))
        # A tenth of the messages are held up, and arrive after those that follow them.
        due: list[Row] = []
        held: list[Row] = []
        for message in waiting:
            is_due = message["at"] < end and 0.1 < chance.random()
            (due if is_due else held).append(message)
        waiting = held
        yield {
            "publish": [it for it in due if ".build." not in it["topic"]],
            "publish_through_kafka": [it for it in due if ".build." in it["topic"]],
        }


def change(chance: random.Random, at: datetime) -> Iterator[Row]:
    """Yields the messages about one change. A failed build or deployment ends them."""
    service, commit = chance.choice(SERVICES), f"{chance.getrandbits(40):010x}"
    author = chance.choice(AUTHORS)
    region = chance.choice(["prod_eu", "prod_us"])
    steps = ["ci.git.merged", "ci.build.started"]
    if chance.random() < 0.15:
        steps += ["ci.build.failed"]
    else:
        steps += [
            "ci.build.done",
            f"{region}.deploy.{'done' if 0.1 < chance.random() else 'failed'}",
        ]
    for step in steps:
        yield {
            "message_id": str(uuid.UUID(int=chance.getrandbits(128), version=4)),
            "topic": f"org.example.{step}",
            "object": service,
            "change": commit,
            "author": author,
            "at": at,
            "body": {"branch": "main", "agent": f"runner-{chance.randrange(8)}"},
        }
        at += timedelta(seconds=chance.randint(2, 3 * (2 + SERVICES.index(service))))
