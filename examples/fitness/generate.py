"""A generated town of 20 by 20 crossings with a hill, and generated rides through it."""

import itertools
import math
import random
import string
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

from alluvium_client import Row

SIDE = 20
ATHLETES = 300
NAMES = ["Ada", "Bruno", "Chen", "Dara", "Emil", "Farah", "Gus", "Hana", "Ivo", "Jun", "Kai", "Lea"]
SEGMENTS = [
    ("Castle Hill", 1200, 80),
    ("River Path", 3000, 20),
    ("Quarry Climb", 5200, 310),
    ("Harbour Sprint", 800, 5),
    ("Forest Loop", 9000, 140),
    ("The Wall", 2100, 190),
]
TODAY = datetime(2024, 6, 1, tzinfo=UTC)


def rounds() -> Iterator[dict[str, list[Row]]]:
    """Yields the rows for each method of the client, without end."""
    chance = random.Random(2)
    roads = list(town(chance))
    segments = [
        {"segment_id": number, "name": name, "length_m": length, "climb_m": climb}
        for number, (name, length, climb) in enumerate(SEGMENTS)
    ]
    names = [f"{name} {initial}." for initial in string.ascii_uppercase for name in NAMES]
    athletes = [{"athlete_id": number, "name": names[number]} for number in range(ATHLETES)]
    yield {"load_roads": roads, "load_segments": segments, "load_athletes": athletes}
    # Riders like the western and northern edges of the town.
    liking = [30 if road["x"] < 500 or 3300 < road["y"] else 1 for road in roads]
    numbers = itertools.count()
    flagged: list[Row] = []
    for minute in itertools.count():
        efforts = [effort(chance, next(numbers), minute) for _ in range(100)]
        # One ride was made in a car. It sets a record, and is deleted three rounds later.
        efforts[0] |= {"segment_id": 1, "elapsed_s": round(chance.uniform(100, 150), 3)}
        flagged.append({"effort_id": efforts[0]["effort_id"]})
        yield {
            "upload": efforts,
            "record_passes": [passing(chance, it) for it in chance.choices(roads, liking, k=300)],
            "delete_efforts": [flagged.pop(0)] if 3 < len(flagged) else [],
        }


def town(chance: random.Random) -> Iterator[Row]:
    places = [
        (200 * column + chance.uniform(-60, 60), 200 * row + chance.uniform(-60, 60))
        for row in range(SIDE)
        for column in range(SIDE)
    ]
    heights = [120 * math.exp(-((math.dist(it, (1900, 1900)) / 900) ** 2)) for it in places]
    for source, target in itertools.permutations(range(SIDE * SIDE), 2):
        if abs(source // SIDE - target // SIDE) + abs(source % SIDE - target % SIDE) == 1:
            yield {
                "source": source,
                "target": target,
                "x": places[target][0],
                "y": places[target][1],
                "length_m": math.dist(places[source], places[target]),
                "climb_m": max(0.0, heights[target] - heights[source]),
            }


def effort(chance: random.Random, number: int, minute: int) -> Row:
    athlete, segment = chance.randrange(ATHLETES), chance.randrange(len(SEGMENTS))
    _, length, climb = SEGMENTS[segment]
    seconds = (length / 9 + 2.5 * climb) * (1 + athlete * 37 % 100 / 200) * chance.uniform(1, 1.15)
    # A third of the uploads are late, by up to two years.
    late = timedelta(days=chance.randrange(730) if chance.random() < 1 / 3 else 0)
    return {
        "effort_id": number,
        "segment_id": segment,
        "athlete_id": athlete,
        "elapsed_s": round(seconds, 3),
        "started_at": TODAY + timedelta(minutes=minute) - late,
    }


def passing(chance: random.Random, road: Row) -> Row:
    """The traffic lights are in the north-western half of the town."""
    stopped = chance.randrange(60) if road["x"] < road["y"] + 600 else chance.randrange(3)
    # Some riders upload their passes hours later.
    at = datetime.now(UTC) - timedelta(hours=3 if stopped % 7 == 2 else 0)
    return {"source": road["source"], "target": road["target"], "stopped_s": stopped, "at": at}
