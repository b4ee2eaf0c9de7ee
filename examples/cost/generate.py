"""Generated usage, prices and tags, and generated bills with the columns of FOCUS 1.0."""

import random
from collections import Counter
from collections.abc import Iterator
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal

from alluvium_client import Row

PAST_DAYS = 24
START = datetime.combine(datetime.now(UTC), time(), UTC) - timedelta(days=PAST_DAYS)
RAISED = START.date() + timedelta(days=7)
TEAMS = ["search", "checkout", "learning", "platform"]
PRICES = {"vm-hour": "0.192", "gpu-hour": "2.48", "disk-gb-hour": "0.011", "egress-gb": "0.09"}
RESOURCES = [f"{cloud}-{number}" for cloud in ["aws", "azure"] for number in range(12)]


def rounds() -> Iterator[dict[str, list[Row]]]:
    """Yields the rows for each method of the client, for each past day and then for today."""
    chance = random.Random(4)
    tags = [tagged(name, TEAMS[number % 4]) for number, name in enumerate(RESOURCES[:-1])]
    prices = [price(sku, is_raised) for sku in PRICES for is_raised in [False, True]]
    # The list has the later price of a GPU ten times too low. The page has a button for that.
    wrong = price("gpu-hour", True) | {"unit_price": Decimal("0.2728")}
    yield {"set_prices": [*prices, wrong], "tag": tags}
    yesterday: list[Row] = []
    for number in range(PAST_DAYS):
        day = START + timedelta(days=number)
        today = [sample(chance, it, day, hour) for it in range(24) for hour in range(24)]
        actions = {"meter": today}
        if yesterday:
            actions["deliver_aws_bill"] = bill(chance, "AWS", "aws", yesterday)
            actions["deliver_azure_bill"] = bill(chance, "Microsoft", "azure", yesterday)
        if number == 5:
            actions["set_prices"] = [price("egress-gb", False) | {"unit_price": Decimal("0.085")}]
        if number % 5 == 4:
            actions["tag"] = [tagged(chance.choice(RESOURCES[:-1]), chance.choice(TEAMS))]
        yield actions
        yesterday = today
    while True:
        yield {"meter": [sample(chance, chance.randrange(24), datetime.now(UTC), 0)]}


def tagged(resource: str, team: str) -> Row:
    return {"resource_id": resource, "tags": {"team": team, "environment": "production"}}


def price(sku: str, is_raised: bool) -> Row:
    since, until = (RAISED, date.max) if is_raised else (START.date(), RAISED)
    amount = Decimal(PRICES[sku]) * Decimal("1.1" if is_raised else "1")
    return {"sku": sku, "valid_from": since, "valid_to": until, "unit_price": amount}


def sample(chance: random.Random, resource: int, day: datetime, hour: int) -> Row:
    sku = (
        "gpu-hour" if resource % 4 == 2 else chance.choice([it for it in PRICES if "gpu" not in it])
    )
    most = 2_000 if sku == "gpu-hour" else 10_000 + 4_000 * (resource % 4)
    most += most * (day - START).days // 100
    quantity, at = Decimal(chance.randrange(most)) / 1000, day + timedelta(hours=hour)
    return {"resource_id": RESOURCES[resource], "sku": sku, "quantity": quantity, "at": at}


def bill(chance: random.Random, provider: str, prefix: str, usage: list[Row]) -> list[Row]:
    """Charges a day's usage at the true prices, less a discount of up to 3 %."""
    day = usage[0]["at"]
    thousandths: Counter[tuple[str, str]] = Counter()
    for row in usage:
        if row["resource_id"].startswith(prefix):
            thousandths[row["resource_id"], row["sku"]] += int(1000 * row["quantity"])
    charges = []
    for (resource, sku), amount in thousandths.items():
        quantity = Decimal(amount) / 1000
        listed = quantity * price(sku, RAISED <= day.date())["unit_price"]
        charge = {
            "ProviderName": provider,
            "ChargeCategory": "Usage",
            "ChargePeriodStart": day,
            "ChargePeriodEnd": day + timedelta(days=1),
            "ResourceId": resource,
            "SkuId": sku,
            "ConsumedQuantity": quantity,
            "ListCost": listed,
            "BilledCost": round(listed * chance.randint(97, 100) / 100, 6),
            "BillingCurrency": "USD",
        }
        charges.append(charge)
    return charges
