"""The shop's activity. Customers and sizes of orders are CDNOW's; the rest is generated."""

import csv
import gzip
import itertools
import random
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path

from alluvium_client import Row

PURCHASES = Path(__file__).parents[1] / "cd-purchases" / "purchases.csv.gz"
GENRES = ["jazz", "rock", "folk", "opera", "soul"]
TITLES = [
    f"{first} {second}"
    for first in ["Blue", "Quiet", "Electric", "Northern", "Paper", "Late", "Golden", "Wild"]
    for second in ["Rivers", "Hours", "Gardens", "Signals", "Roads"]
]
OPINIONS = ["Not for me.", "One good track.", "Pleasant enough.", "Grows on you.", "A classic."]
REMARKS = [
    "The second half is much slower than the first.",
    "It sounds best on headphones.",
    "I bought it after hearing them live.",
    "The booklet has all the lyrics.",
    "Quite unlike their first record.",
    "It has been in the car for a month.",
    "Start with the title track.",
]
NAMES = ["Ada", "Bruno", "Chen", "Dara", "Emil", "Farah", "Gus", "Hana", "Ivo", "Jun"]
ORDERS_PER_ROUND = 100


def rounds() -> Iterator[dict[str, list[Row]]]:
    """Yields the rows for each method of the client, until the orders run out."""
    chance = random.Random(1)
    yield {"open": [product(number, title) for number, title in enumerate(TITLES)]}
    with gzip.open(PURCHASES, "rt") as file:
        orders = list(enumerate(csv.DictReader(file)))
    review_ids = itertools.count()
    reviews: list[int] = []
    votes: list[Row] = []
    for start in range(0, len(orders), ORDERS_PER_ROUND):
        lines = [
            line
            for number, order in orders[start : start + ORDERS_PER_ROUND]
            for line in order_lines(chance, number, order)
        ]
        posted = [review(chance, next(review_ids), line) for line in chance.sample(lines, 20)]
        reviews += [row["review_id"] for row in posted]
        cast = [vote(chance, chance.choice(reviews)) for _ in range(200)]
        votes += [{"review_id": it["review_id"], "customer_id": it["customer_id"]} for it in cast]
        renamed = chance.randrange(len(TITLES))
        yield {
            "place_orders": lines,
            "post_reviews": posted,
            "vote": cast,
            "withdraw_votes": [votes.pop(chance.randrange(len(votes))) for _ in range(20)],
            "withdraw_reviews": [{"review_id": reviews.pop(chance.randrange(len(reviews)))}],
            "edit_catalog": [product(renamed, f"{TITLES[renamed]} (remastered)")],
        }


def product(number: int, title: str) -> Row:
    genre = GENRES[number % len(GENRES)]
    price = Decimal("11.99") + number % 9
    return {"product_id": number, "title": title, "genre": genre, "price": price}


def order_lines(chance: random.Random, number: int, order: Row) -> Iterator[Row]:
    """Picks the CDs of an order. A customer prefers one genre."""
    customer = int(order["customer_id"])
    weights = [1 + 9 * ((it - customer) % len(GENRES) == 0) for it in range(len(TITLES))]
    # Every tenth order comes from a store that uploads its sales the next day.
    ordered_at = datetime.now(UTC) - timedelta(days=1 if number % 10 == 0 else 0)
    for picked in chance.choices(range(len(TITLES)), weights, k=int(order["quantity"])):
        yield {
            "order_id": number,
            "customer_id": customer,
            "product_id": picked,
            "ordered_at": ordered_at,
        }


def review(chance: random.Random, number: int, line: Row) -> Row:
    stars = min(5, max(1, round(chance.gauss(2.5 + line["product_id"] % 7 / 3, 1))))
    customer = line["customer_id"]
    return {
        "review_id": number,
        "product_id": line["product_id"],
        "customer_id": customer,
        "author": f"{NAMES[customer % len(NAMES)]} {chr(ord('A') + customer % 23)}.",
        "stars": stars,
        "body": f"{OPINIONS[stars - 1]} {REMARKS[number % len(REMARKS)]}",
    }


def vote(chance: random.Random, review_id: int) -> Row:
    helpful = chance.random() < (1 + review_id * 7 % 9) / 10
    return {"review_id": review_id, "customer_id": chance.randrange(200), "helpful": helpful}
