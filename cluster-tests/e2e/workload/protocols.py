"""Sends statements and rows to a node through each of its protocols."""

import base64
import csv
import io
import json
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import adbc_driver_flightsql.dbapi as flight_sql
import alluvium_client
import confluent_kafka
import psycopg
import pyarrow
from event_bus.case import QUIET, Broker

from .column_types import TYPES
from .deployment import PASSWORD, CommandFailed, Deployment
from .steps import Load

#: The SQLSTATEs, gRPC statuses and ADBC statuses of failures that say nothing about the request.
TRANSIENT = {"57P03", "40001", "40003", "08006", "UNAVAILABLE", "UNKNOWN", "IO"}


class Failure(Exception):
    """A request has failed. `code` is a SQLSTATE if the protocol has them."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(f"{code}: {message}")
        self.code = code
        self.is_transient = code in TRANSIENT


@contextmanager
def _failures() -> Iterator[None]:
    """Turns the errors of all clients into `Failure`."""
    try:
        yield
    except psycopg.Error as error:
        raise Failure(error.sqlstate or "08006", str(error)) from None
    except alluvium_client.Error as error:
        raise Failure(error.code, error.message) from None
    except flight_sql.Error as error:
        raise Failure(error.status_code.name, str(error)) from None
    except urllib.error.HTTPError as error:
        body = json.load(error)
        raise Failure(body.get("sqlstate", str(error.code)), json.dumps(body)) from None
    except CommandFailed as error:
        raise Failure("CLI", str(error)) from None


class Clients:
    """The clients of all users. Sessions of the PostgreSQL protocol stay open with their plans."""

    def __init__(self, deployment: Deployment) -> None:
        self.deployment = deployment
        self.sessions: dict[tuple[int, str], Any] = {}
        self.producer_count = 0

    def session(self, node: Broker, user: str) -> Any:
        assert node.process is not None
        key = (node.process.pid, user)
        if key not in self.sessions or self.sessions[key].closed:
            self._close_stale_sessions()
            self.sessions[key] = node.connect(user=user)
        # A message that failed after its BEGIN has left the transaction open.
        self.sessions[key].rollback()
        return self.sessions[key]

    def _close_stale_sessions(self) -> None:
        running = {node.process.pid for node in self.deployment.running if node.process}
        for key in [key for key in self.sessions if key[0] not in running]:
            self.sessions.pop(key).close()

    def execute(self, node: Broker, user: str, protocol: str, sql: str) -> list[Any] | None:
        """Runs a statement. Only the PostgreSQL protocol returns its rows."""
        with _failures():
            match protocol:
                case "postgres":
                    cursor = self.session(node, user).execute(sql)
                    return list(cursor.fetchall()) if cursor.description else None
                case "grpc":
                    with self.grpc(node, user) as client:
                        client.query(sql)
                case "http":
                    _post(node, user, "/v1/sql", "text/plain", sql)
                case "flight":
                    with _flight(node, user) as connection, connection.cursor() as cursor:
                        cursor.adbc_statement.set_sql_query(sql)
                        cursor.adbc_statement.execute_update()
                case _:
                    raise ValueError(f"{protocol} is not a protocol for statements")
        return None

    def lookup(
        self, node: Broker, user: str, table: str, keys: list[dict[str, int]], columns: list[str]
    ) -> list[Any]:
        with _failures(), self.grpc(node, user) as client:
            rows = client.lookup(table, keys, columns=columns).rows()
        return [[row[column] for column in columns] for row in rows]

    def load(self, node: Broker, load: Load) -> None:
        route = f"/v1/streams/{load.relation}/events"
        with _failures():
            match load.protocol:
                case "copy":
                    statement = f"COPY {load.relation} ({', '.join(load.columns)}) FROM STDIN"
                    with self.session(node, load.user).cursor().copy(statement) as copy:
                        for row in load.rows:
                            copy.write_row(row)
                case "prepared":
                    marks = ", ".join(["%s"] * len(load.columns))
                    sql = (
                        f"INSERT INTO {load.relation} ({', '.join(load.columns)}) VALUES ({marks})"
                    )
                    for row in load.rows:
                        self.session(node, load.user).execute(sql, row, prepare=True)
                case "http-json":
                    _post(node, load.user, route, "application/x-ndjson", "\n".join(_json(load)))
                case "http-csv":
                    _post(node, load.user, route, "text/csv", _csv(load))
                case "grpc-json" | "grpc-arrow":
                    self._produce(node, load)
                case "flight":
                    schema, _, name = load.relation.rpartition(".")
                    options = {"db_schema_name": schema} if schema else {}
                    with _flight(node, load.user) as connection, connection.cursor() as cursor:
                        cursor.adbc_ingest(name, _arrow(load), mode="append", **options)
                case "kafka":
                    _produce_to_kafka(node, load)
                case "cli":
                    file = self.deployment.folder / "rows.ndjson"
                    file.write_text("\n".join(_json(load)))
                    words = ["ingest", load.relation, str(file)]
                    self.deployment.command(*words, node=node, user=load.user)
                case "otlp":
                    _post(node, load.user, "/v1/logs", "application/json", _log_records(load))
                case _:
                    raise ValueError(f"{load.protocol} is not a protocol for loads")

    def grpc(self, first: Broker, user: str) -> alluvium_client.Client:
        others = [node.client for node in self.deployment.running if node is not first]
        return alluvium_client.Client([first.client, *others], user=user, password=PASSWORD)

    def _produce(self, node: Broker, load: Load) -> None:
        """Appends exactly once, and goes on through another node if this one is killed."""
        self.producer_count += 1
        name = f"workload-{self.producer_count}"
        with self.grpc(node, load.user) as client, client.producer(name, load.relation) as sink:
            if load.protocol == "grpc-arrow":
                sink.append_table(_arrow(load))
                return
            for line in _json(load):
                # Decimals stay text, which a float would round.
                sink.append(json.loads(line, parse_float=_exact_number))
                if load.kill_after is not None:
                    sink.flush()


def _exact_number(text: str) -> float | str:
    return float(text) if repr(float(text)) == text else text


def _post(node: Broker, user: str, route: str, content_type: str, body: str) -> None:
    credentials = base64.b64encode(f"{user}:{PASSWORD}".encode()).decode()
    headers = {"content-type": content_type, "authorization": f"Basic {credentials}"}
    request = urllib.request.Request(f"http://{node.http}{route}", body.encode(), headers)
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as response:
        response.read()


def _flight(node: Broker, user: str) -> Any:
    login = {"username": user, "password": PASSWORD}
    return flight_sql.connect(f"grpc://{node.client}", db_kwargs=login, autocommit=True)


def _produce_to_kafka(node: Broker, load: Load) -> None:
    settings = {"bootstrap.servers": node.kafka, "enable.idempotence": True, **QUIET}
    settings |= {"security.protocol": "sasl_plaintext", "sasl.mechanism": "PLAIN"}
    settings |= {"sasl.username": load.user, "sasl.password": PASSWORD}
    producer = confluent_kafka.Producer({**settings, "message.timeout.ms": 60_000})
    errors = []
    for line in _json(load):
        producer.produce(load.relation, line, on_delivery=lambda error, _: errors.append(error))
    producer.flush()
    for error in filter(None, errors):
        raise Failure(error.name(), error.str())


def _json(load: Load) -> Iterator[str]:
    for row in load.rows:
        fields = [
            f'"{name}": {"null" if text is None else TYPES[type_name].to_json(text)}'
            for (name, type_name), text in zip(load.columns.items(), row, strict=True)
        ]
        yield "{" + ", ".join(fields) + "}"


def _csv(load: Load) -> str:
    """Quotes every value, so that only a null is an empty field."""
    text = io.StringIO()
    csv.writer(text).writerow(load.columns)
    for row in load.rows:
        fields = ["" if field is None else '"' + field.replace('"', '""') + '"' for field in row]
        text.write(",".join(fields) + "\r\n")
    return text.getvalue()


def _arrow(load: Load) -> pyarrow.Table:
    arrays = {}
    for index, (name, type_name) in enumerate(load.columns.items()):
        column_type = TYPES[type_name]
        texts = [row[index] for row in load.rows]
        values = [None if text is None else column_type.parse(text) for text in texts]
        arrays[name] = pyarrow.array(values, column_type.arrow)
    return pyarrow.table(arrays)


def _log_records(load: Load) -> str:
    now = str(time.time_ns())
    records = [{"timeUnixNano": now, "body": {"stringValue": body}} for [body] in load.rows]
    return json.dumps({"resourceLogs": [{"scopeLogs": [{"logRecords": records}]}]})
