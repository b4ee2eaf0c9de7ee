"""A table and views that each exceed a step of the release `6f120a5`, and so stop there.

    ALLUVIUM_OLD_BIN=PATH python -m upgrades.stuck

writes their data directory to `fixtures/stuck_views.tar.gz`.
"""

import signal
import tarfile
from pathlib import Path

import alluvium_client
from federation.servers import Node

from .release import OLD_BINARY

FIXTURE = Path(__file__).parents[1] / "fixtures/stuck_views.tar.gz"
FLAGS = ("--memory-bytes=256MB", "--query-timeout=300s")

STEPS = """
CREATE TABLE docs (id BIGINT PRIMARY KEY, a INT, b INT, c INT, d INT, body TEXT)
  WITH (partitions = 1);
CREATE INDEX ON docs (a); CREATE INDEX ON docs (b);
CREATE INDEX ON docs (c); CREATE INDEX ON docs (d);
INSERT INTO docs (id, a, body) VALUES (1, 1, 'before');

CREATE TABLE shops (id BIGINT PRIMARY KEY, name TEXT) WITH (partitions = 1);
CREATE STREAM orders (id BIGINT, shop BIGINT, note TEXT) WITH (partitions = 1);
CREATE MATERIALIZED VIEW sold AS
  SELECT o.id, o.note, s.name FROM orders o JOIN shops s ON s.id = o.shop;
INSERT INTO shops VALUES (1, 'corner');
SELECT count(*) FROM sold;
INSERT INTO orders SELECT i, 1, repeat('x', 4000) FROM generate_series(1, 1500) g (i);
SELECT count(*) FROM sold;
UPDATE shops SET name = 'corner shop';

CREATE STREAM readings (meter BIGINT, at BIGINT, raw TEXT) WITH (partitions = 1);
CREATE MATERIALIZED VIEW used AS
  SELECT at, raw, at - lag(at) OVER (PARTITION BY meter ORDER BY at) AS gap FROM readings;
INSERT INTO readings SELECT 1, 3 * i, repeat('x', 40000) FROM generate_series(1, 200) g (i);

CREATE STREAM mail (body TEXT) WITH (partitions = 1);
CREATE MATERIALIZED VIEW words AS SELECT body, unnest(string_to_array(body, ' ')) AS word FROM mail;
INSERT INTO mail SELECT string_agg('word' || i, ' ') FROM generate_series(1, 1500) g (i)
"""

#: Queries that the release fails, with their right results.
RESULTS = {
    "SELECT id, length(body) FROM docs WHERE a = 1 ORDER BY id": [(1, 6), (2, 3 << 20), (3, 5)],
    "SELECT name, count(*) FROM sold GROUP BY name": [("corner shop", 1500)],
    "SELECT count(*), sum(gap) FROM used": [(200, 3 * 199)],
    "SELECT count(*), count(DISTINCT word) FROM words": [(1500, 1500)],
}


def create(node: Node) -> None:
    for statement in STEPS.split(";"):
        node.sql(statement)
    # An append reads no row, so the table acknowledges it even after it has stopped.
    with alluvium_client.Client(node.client) as client, client.producer("feed", "docs") as feed:
        feed.append({"id": 2, "a": 1, "body": "x" * (3 << 20)})
        feed.append({"id": 3, "a": 1, "body": "after"})


def assert_stuck(node: Node) -> None:
    for query in RESULTS:
        error = node.error(query)
        assert "memory" in error, error


def main() -> None:
    with Node("--name=fixture", "--segment-age=200ms", *FLAGS, binary=OLD_BINARY) as node:
        create(node)
        assert_stuck(node)
        node.kill(signal.SIGTERM)
        with tarfile.open(FIXTURE, "w:gz") as archive:
            archive.add(node.folder / "data", "data", filter=without_logs)


def without_logs(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
    """RocksDB's text logs describe the machine, and are no data."""
    return None if Path(entry.name).name.startswith("LOG") else entry


if __name__ == "__main__":
    main()
