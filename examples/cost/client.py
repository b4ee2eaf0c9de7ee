"""Cloud cost: live usage, priced from PostgreSQL, against the bills in an object store."""

import json
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager

import psycopg
import pyarrow
import pyarrow.csv
import pyarrow.fs
import pyarrow.parquet
from alluvium_client import Client, Row

BY_TEAM = "SELECT place, team, estimate FROM cost.by_team ORDER BY place, team"
AGAINST_BILL = """
    SELECT day, estimate, billed, gap FROM cost.against_bill WHERE team = $1
    ORDER BY day DESC LIMIT 6"""
WHAT_IF = """
    SELECT team, sum(estimate) AS estimate,
           sum(estimate * CASE WHEN sku = $1 THEN 100 + $2 ELSE 100 END) * 0.01 AS what_if
    FROM cost.rated GROUP BY team ORDER BY team"""
FORECAST = """
    SELECT team, last_day + 7 AS day, predict(model, last_day + 7 - DATE '1970-01-01') AS forecast
    FROM cost.trend ORDER BY team"""


class Costs:
    """Only usage is sent to Alluvium. Its sources fetch prices, tags and bills where they are."""

    def __init__(self, db: Client, postgres: str, store: pyarrow.fs.FileSystem) -> None:
        self.db, self.postgres, self.store = db, postgres, store
        self.usage = db.producer("meter", "cost.usage")

    def meter(self, samples: list[Row]) -> None:
        with self.usage:
            self.usage.extend(samples)

    def set_prices(self, prices: list[Row]) -> None:
        """Adds or corrects prices. A correction re-rates all usage in the price's period."""
        upsert = """
            INSERT INTO finance.prices
            VALUES (%(sku)s, %(valid_from)s, %(valid_to)s, %(unit_price)s)
            ON CONFLICT (sku, valid_from)
            DO UPDATE SET valid_to = excluded.valid_to, unit_price = excluded.unit_price"""
        with psycopg.connect(self.postgres) as connection:
            connection.cursor().executemany(upsert, prices)

    @contextmanager
    def new_file(self, folder: str, name: str) -> Iterator[pyarrow.NativeFile]:
        """Writes under a name that sources pass over, so that none loads half a file."""
        draft = f"{folder}/.{name}"
        with self.store.open_output_stream(draft) as file:
            yield file
        self.store.move(draft, f"{folder}/{name}")

    def tag(self, resources: list[Row]) -> None:
        """Writes a file of tags. Files are loaded in the order of their names."""
        with self.new_file("lake/tags", f"{time.time_ns()}.json") as file:
            file.write("\n".join(map(json.dumps, resources)).encode())

    def deliver_aws_bill(self, charges: list[Row]) -> None:
        with self.new_file("lake/bills/aws", f"{uuid.uuid4()}.parquet") as file:
            pyarrow.parquet.write_table(pyarrow.Table.from_pylist(charges), file)

    def deliver_azure_bill(self, charges: list[Row]) -> None:
        with self.new_file("lake/bills/azure", f"{uuid.uuid4()}.csv") as file:
            pyarrow.csv.write_csv(pyarrow.Table.from_pylist(charges), file)

    def page(
        self, team: str = "learning", sku: str = "gpu-hour", percent: str = "-20"
    ) -> dict[str, list[Row]]:
        """The what-if changes the price of `sku` by `percent`."""
        return {
            "Cost by team": self.db.query(BY_TEAM).rows(),
            "Estimate against bill": self.db.query(AGAINST_BILL, team).rows(),
            "What if": self.db.query(WHAT_IF, sku, int(percent)).rows(),
            "Daily cost in a week": self.db.query(FORECAST).rows(),
        }
