"""Generated logs in real formats: Apache's combined log, RFC 3164 syslog, and OTLP as JSON."""

import random
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

from alluvium_client import Row

MINUTE = timedelta(minutes=1)
PAST_MINUTES = 13
PATHS = ["GET /products/{}", "GET /products/{}/reviews", "POST /carts/{}", "GET /search?q={}"]
SSH = [
    "Accepted publickey for deploy from 192.0.2.{} port {} ssh2",
    "Received disconnect from 192.0.2.{} port {}: disconnected by user",
    "Failed password for root from 198.51.100.{} port {} ssh2",
]


def rounds() -> Iterator[dict[str, list[Row]]]:
    """Yields the logs of each past minute, and then those since the last round, without end."""
    chance = random.Random(3)
    start = datetime.now(UTC).replace(second=0, microsecond=0) - PAST_MINUTES * MINUTE
    begin = start
    while True:
        end = min(begin + MINUTE, datetime.now(UTC))
        yield logs(chance, (begin - start) // MINUTE, begin, end - begin)
        begin = end


def logs(
    chance: random.Random, minute: int, begin: datetime, length: timedelta
) -> dict[str, list[Row]]:
    """Returns the logs of a period, and those of the same period of the week before."""

    def times(since: datetime, per_minute: int) -> list[datetime]:
        count = int(per_minute * (length / MINUTE) + chance.random())
        return [since + chance.random() * length for _ in range(count)]

    # Both services have bad minutes, and one web server falls silent for good.
    hosts = ["web-1", "web-2", "web-3"][: 3 if minute < 2 else 2]
    periods = [
        (begin - timedelta(days=7), 0.02, 0.02),
        (begin, 0.6 if minute % 15 in (3, 8) else 0.02, 0.7 if minute % 15 == 5 else 0.02),
    ]
    web: list[Row] = [{"host": "web-1", "line": "-- log rotated --"}]
    ssh: list[Row] = []
    checkout: list[Row] = []
    for since, web_failing, checkout_failing in periods:
        requests = times(since, chance.randint(90, 110))
        web += [access(chance, hosts, at, web_failing) for at in requests]
        ssh += [syslog(chance, at) for at in times(since, 20)]
        checkout.append(otlp(chance, times(since, 30), checkout_failing))
    return {"ship_access": web, "ship_syslog": ssh, "export": checkout}


def access(chance: random.Random, hosts: list[str], at: datetime, failing: float) -> Row:
    request = chance.choices(PATHS, [8, 4, 2, 1])[0].format(chance.randrange(1000))
    status = 503 if chance.random() < failing else chance.choices([200, 304, 404], [20, 3, 1])[0]
    took_us = round(chance.lognormvariate(10 + 2 * failing, 0.7))
    line = (
        f'203.0.113.{chance.randrange(256)} - - [{at:%d/%b/%Y:%H:%M:%S %z}] "{request} HTTP/1.1" '
        f'{status} {chance.randrange(200, 9000)} "-" "curl/8.5.0" {took_us}'
    )
    return {"host": chance.choice(hosts), "line": line}


def syslog(chance: random.Random, at: datetime) -> Row:
    message = chance.choices(SSH, [10, 10, 1])[0]
    message = message.format(chance.randrange(256), chance.randrange(1024, 65536))
    prefix = f"{at:%b} {at.day:2} {at:%H:%M:%S} bastion sshd[{chance.randrange(300, 32768)}]"
    return {"year": at.year, "line": f"{prefix}: {message}"}


def otlp(chance: random.Random, times: list[datetime], failing: float) -> Row:
    records = []
    for at in times:
        failed = chance.random() < failing
        outcome = "timed out at the bank" if failed else "was charged"
        duration = {"doubleValue": round(chance.lognormvariate(5, 0.4), 3)}
        record = {
            "timeUnixNano": str(int(at.timestamp()) * 10**9 + at.microsecond * 1000),
            "severityNumber": 17 if failed else 9,
            "body": {"stringValue": f"order {chance.randrange(10**6)} {outcome}"},
            "attributes": [{"key": "duration_ms", "value": duration}],
        }
        records.append(record)
    names = {"service.name": "checkout", "host.name": "pay-1"}
    attributes = [{"key": key, "value": {"stringValue": name}} for key, name in names.items()]
    return {"resource": {"attributes": attributes}, "scopeLogs": [{"logRecords": records}]}
