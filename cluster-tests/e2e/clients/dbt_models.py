"""dbt builds a view, a materialized view and models that read them, in a schema of their own.

Usage: dbt_models.py HOST:PORT, with the Python that has dbt-postgres.
"""

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

import psycopg2

HOST, PORT = sys.argv[1].rsplit(":", 1)
CONNECTION = {"host": HOST, "port": int(PORT), "user": "test", "dbname": "alluvium"}

# JSON is YAML.
SETTINGS = {
    "dbt_project.yml": {
        "name": "shop",
        "profile": "shop",
        "flags": {"send_anonymous_usage_stats": False},
    },
    "profiles.yml": {
        "shop": {
            "target": "test",
            "outputs": {
                "test": {
                    **CONNECTION,
                    "type": "postgres",
                    "password": "",
                    "schema": "marts",
                    "threads": 2,
                }
            },
        }
    },
    "models/schema.yml": {
        "version": 2,
        "sources": [{"name": "raw", "schema": "public", "tables": [{"name": "orders"}]}],
        "models": [
            {"name": "totals", "columns": [{"name": "shop", "data_tests": ["unique", "not_null"]}]}
        ],
    },
}

MODELS = {
    "large": """select * from {{ source('raw', 'orders') }}
        where amount >= {{ var('least', 10) }} -- in cents""",
    "totals": """{{ config(materialized='materialized_view') }}
        select shop, sum(amount) as total from {{ source('raw', 'orders') }} group by shop""",
    "report": """with counted as (select shop, count(*) as n from {{ ref('large') }} group by 1)
        select totals.shop, total, n from {{ ref('totals') }} join counted using (shop)""",
    "best": "select max(total) from {{ ref('totals') }}",
}


def query(sql: str) -> list[tuple[Any, ...]]:
    """Runs a statement on a new connection and returns its rows."""
    connection = psycopg2.connect(**CONNECTION)
    connection.autocommit = True
    with connection.cursor() as cursor:
        cursor.execute(sql)
        rows = cursor.fetchall() if cursor.description else []
    connection.close()
    return rows


def dbt(project: Path, *arguments: str, status: int = 0) -> str:
    """Runs dbt, checks its exit status and returns its output."""
    finished = subprocess.run(
        [Path(sys.executable).with_name("dbt"), *arguments, "--profiles-dir", project],
        cwd=project,
        env={**os.environ, "DO_NOT_TRACK": "1", "DBT_SEND_ANONYMOUS_USAGE_STATS": "false"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert finished.returncode == status, f"dbt {arguments}:\n{finished.stdout}{finished.stderr}"
    return finished.stdout


def check_models(report: list[tuple[str, int, int]]) -> None:
    """Checks the rows of the last model, and that no temporary or backup view is left."""
    rows = query("SELECT * FROM marts.report ORDER BY shop")
    assert rows == report, rows
    names = query("SELECT table_name FROM information_schema.tables WHERE table_schema = 'marts'")
    assert {name for (name,) in names} == set(MODELS), names


def main(project: Path) -> None:
    """Runs the project from nothing, over its own results, and with a mistake."""
    (project / "models").mkdir()
    for name, content in SETTINGS.items():
        (project / name).write_text(json.dumps(content))
    for name, sql in MODELS.items():
        (project / f"models/{name}.sql").write_text(sql)
    query("CREATE TABLE orders (shop TEXT, amount INTEGER)")
    query("INSERT INTO orders VALUES ('a', 5), ('a', 10), ('b', 20)")

    dbt(project, "build")
    check_models([("a", 15, 1), ("b", 20, 1)])

    # The second run swaps the views, and only refreshes the materialized one.
    generation = "SELECT oid FROM pg_class WHERE relname = 'totals'"
    before = query(generation)
    query("INSERT INTO orders VALUES ('b', 1)")
    dbt(project, "run", "--vars", "least: 1")
    check_models([("a", 15, 2), ("b", 21, 2)])
    assert query(generation) == before

    # Replacing the materialized view drops its readers, which only dbt's next run notices.
    dbt(project, "run", "--full-refresh", "--select", "totals")
    dbt(project, "run")
    check_models([("a", 15, 1), ("b", 21, 1)])
    assert query(generation) != before

    dbt(project, "docs", "generate")
    catalog = json.loads((project / "target/catalog.json").read_text())
    assert list(catalog["nodes"]["model.shop.report"]["columns"]) == ["shop", "total", "n"]

    (project / "models/large.sql").write_text("select amuont from {{ source('raw', 'orders') }}")
    output = dbt(project, "run", "--select", "large", status=1)
    assert "Database Error" in output, output
    assert "amuont" in output, output
    check_models([("a", 15, 1), ("b", 21, 1)])


with tempfile.TemporaryDirectory() as directory:
    main(Path(directory))
