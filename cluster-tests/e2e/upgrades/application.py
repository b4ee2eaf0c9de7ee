"""An application that must not notice an upgrade. It uses only what the last release has.

It writes a table, reads views, copies a table of PostgreSQL, and consumes a topic in a group.

    python -m upgrades.application --own-host HOST --ready-file PATH HOST…

runs it against nodes with the ports 7432 and 9092, until SIGTERM or for an hour.
"""

import argparse
import itertools
import json
import signal
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from threading import Event
from typing import Any

import psycopg
from confluent_kafka import Consumer, Producer
from federation.servers import Postgres, until
from transactions.sessions import repeating

ACCOUNTS = 12
PARTITIONS = 3
PAUSE_SECONDS = 0.05
#: The time after which a request counts as failed.
REQUEST_SECONDS = 30
RUN_SECONDS_MAX = 3600
#: The SQLSTATE with which a stopping node ends its sessions.
ADMIN_SHUTDOWN = "57P01"

BY_BRANCH = """SELECT name, sum(balance)::BIGINT AS balance
    FROM accounts JOIN branches USING (branch) GROUP BY name"""
VIEWS = {
    "by_branch": ("", BY_BRANCH),
    "by_branch_in_shards": ("WITH (shards = 2)", BY_BRANCH),
    "richest": ("", "SELECT id, balance FROM accounts ORDER BY balance DESC, id LIMIT 3"),
    "priced": ("", "SELECT id, balance * price AS worth FROM accounts JOIN prices USING (id)"),
    "click_count": ("", "SELECT count(*) AS n FROM clicks"),
}
SCHEMA = f"""
CREATE TABLE branches (branch INT PRIMARY KEY, name TEXT) WITH (partitions = 1);
CREATE TABLE accounts (id INT PRIMARY KEY, branch INT, balance BIGINT) WITH (partitions = 2);
CREATE INDEX ON accounts (balance);
INSERT INTO branches VALUES (0, 'east'), (1, 'west');
INSERT INTO accounts SELECT i, i % 2, 0 FROM generate_series(0, {ACCOUNTS - 1}) g (i);
CREATE STREAM clicks (key BYTEA, value BYTEA) WITH (partitions = {PARTITIONS});
CREATE FOREIGN TABLE shop_prices SERVER shop OPTIONS (table_name 'prices');
CREATE SOURCE prices FROM shop_prices INTO prices
"""


class Application:
    def __init__(self, addresses: Sequence[str], brokers: Sequence[str], shop: Postgres) -> None:
        """The nodes speak PostgreSQL's protocol at `addresses`, and Kafka's at `brokers`."""
        self.addresses = list(addresses)
        self.shop = shop
        self.turns = itertools.count()
        self.counts: Counter[str] = Counter()
        self.slowest = 0.0
        self.balances = [0] * ACCOUNTS
        self.consumed: set[int] = set()
        settings = {"bootstrap.servers": ",".join(brokers), "log_level": 0}
        self.producer = Producer({**settings, "enable.idempotence": True})
        group = {"group.id": "readers", "auto.offset.reset": "earliest"}
        self.consumer = Consumer({**settings, **group, "auto.commit.interval.ms": 200})

    def sql(self, text: str) -> list[Any]:
        """Runs an idempotent statement. Only a lost connection makes it try another node."""
        began = time.monotonic()
        first = next(self.turns)
        for turn in range(first, first + len(self.addresses)):
            try:
                rows = run(self.addresses[turn % len(self.addresses)], text)
            except psycopg.OperationalError as error:
                if error.sqlstate not in (None, ADMIN_SHUTDOWN):
                    raise
                continue
            self.slowest = max(self.slowest, time.monotonic() - began)
            return rows
        raise AssertionError(f"no node has answered {text}")

    def create(self, shop_host: str = "127.0.0.1") -> None:
        self.shop.sql(f"""CREATE TABLE prices (id INT PRIMARY KEY, price BIGINT);
            INSERT INTO prices SELECT i, 0 FROM generate_series(0, {ACCOUNTS - 1}) i""")
        run(self.addresses[0], self.shop.server("shop").replace("127.0.0.1", shop_host))
        for statement in SCHEMA.split(";"):
            run(self.addresses[0], statement)
        for name, (options, query) in VIEWS.items():
            run(self.addresses[0], f"CREATE MATERIALIZED VIEW {name} {options} AS {query}")

    def deposit(self) -> None:
        """Writes a row, which the table and its views must then show on other nodes."""
        account = self.counts["deposits"] % ACCOUNTS
        balance = self.counts["deposits"] + 1
        self.sql(f"UPDATE accounts SET balance = {balance} WHERE id = {account}")
        self.balances[account] = balance
        totals = [("east", sum(self.balances[::2])), ("west", sum(self.balances[1::2]))]
        for query, rows in {
            f"SELECT id FROM accounts WHERE balance = {balance}": [(account,)],
            "SELECT max(balance) FROM richest": [(balance,)],
            "SELECT * FROM by_branch ORDER BY name": totals,
            "SELECT * FROM by_branch_in_shards ORDER BY name": totals,
        }.items():
            found = self.sql(query)
            assert found == rows, f"{query} gave {found}, not {rows}"
        self.count("deposits")

    def reprice(self) -> None:
        """Each change adds a row too, so that no later one can make up for its loss."""
        number = self.counts["prices"]
        self.shop.sql(f"""UPDATE prices SET price = price + 1 WHERE id = {number % ACCOUNTS};
            INSERT INTO prices VALUES ({ACCOUNTS + number}, 0)""")
        self.count("prices")

    def produce(self) -> None:
        number = self.counts["clicks"]
        errors: list[Any] = []
        self.producer.produce(
            "clicks",
            str(number),
            partition=number % PARTITIONS,
            on_delivery=lambda error, _: errors.append(error),
        )
        self.producer.flush(REQUEST_SECONDS)
        assert errors == [None], f"click {number} was not acknowledged: {errors}"
        found = self.sql("SELECT n FROM click_count")
        assert found == [(number + 1,)], f"{found} clicks after click {number}"
        self.count("clicks")

    def consume(self) -> None:
        """A group delivers at least once, so a rebalance may repeat uncommitted records."""
        for record in self.consumer.consume(100, 0.2):
            assert record.error() is None, record.error()
            self.consumed.add(int(record.value() or b""))
            self.counts["deliveries"] += 1

    def count(self, kind: str) -> None:
        self.counts[kind] += 1
        time.sleep(PAUSE_SECONDS)

    @contextmanager
    def running(self) -> Iterator[Event]:
        """Keeps up the load, and checks all data afterwards. A failure sets the event."""
        self.consumer.subscribe(["clicks"])
        with closing(self.consumer), repeating(self.consume):
            with repeating(self.deposit, self.reprice, self.produce) as has_failed:
                yield has_failed
            self.check()

    def await_progress(self) -> None:
        """Waits until each part of the application has done some more work."""
        kinds = ("deposits", "prices", "clicks", "deliveries")
        goals = Counter({kind: self.counts[kind] + 2 * PARTITIONS for kind in kinds})
        until(lambda: self.counts >= goals)
        copied = f"SELECT count(*) >= {ACCOUNTS + goals['prices']} FROM prices"
        until(lambda: self.sql(copied) == [(True,)])

    def check(self) -> None:
        prices = "SELECT * FROM prices ORDER BY id"
        until(lambda: self.sql(prices) == self.shop.sql(prices))

        clicks = self.counts["clicks"]
        until(lambda: self.consumed == set(range(clicks)))
        committed = "SELECT sum(next_offset) FROM system.consumers WHERE name = 'readers'"
        until(lambda: self.sql(committed) == [(clicks,)])

        for address, (name, (_, query)) in itertools.product(self.addresses, VIEWS.items()):
            found = sorted(run(address, f"SELECT * FROM {name}"))
            assert found == sorted(run(address, query)), f"{name} at {address} has {found}"


def run(address: str, text: str) -> list[Any]:
    options = f"-c statement_timeout={REQUEST_SECONDS}s"
    with psycopg.connect(f"postgresql://{address}", autocommit=True, options=options) as session:
        try:
            cursor = session.execute(text)
        except psycopg.Error as error:
            error.add_note(f"SQLSTATE {error.sqlstate} from {address} for {text}")
            raise
        return list(cursor.fetchall()) if cursor.description else []


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--own-host", required=True, help="where nodes reach its PostgreSQL")
    parser.add_argument("--ready-file", required=True, type=Path, help="made once the load runs")
    parser.add_argument("hosts", nargs="+")
    arguments = parser.parse_args()

    shop = Postgres(listen_addresses=f"127.0.0.1,{arguments.own_host}")
    shop.port = 5432
    with open(shop.folder / "data/pg_hba.conf", "a") as rules:
        rules.write("host all all samenet scram-sha-256\n")
    with shop:
        addresses = [f"{host}:7432" for host in arguments.hosts]
        application = Application(addresses, [f"{host}:9092" for host in arguments.hosts], shop)
        application.create(arguments.own_host)
        with application.running() as has_failed:
            is_stopped = Event()
            signal.signal(signal.SIGTERM, lambda *_: is_stopped.set())
            application.await_progress()
            arguments.ready_file.touch()
            until(lambda: is_stopped.is_set() or has_failed.is_set(), RUN_SECONDS_MAX)
            application.await_progress()
        application.sql("DROP SOURCE prices")
    print(json.dumps({**application.counts, "slowest_seconds": round(application.slowest, 2)}))


if __name__ == "__main__":
    main()
