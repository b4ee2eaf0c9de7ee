"""dbt builds a seed, a snapshot and incremental models, and again after the seed has changed."""

import json
import os
import subprocess
import sys
from pathlib import Path

import psycopg2

TARGET = {
    "type": "postgres",
    "host": os.environ["PGHOST"],
    "port": int(os.environ["PGPORT"]),
    "user": os.environ["PGUSER"],
    "password": "",
    "dbname": "alluvium",
    "schema": "marts",
}
PROJECT = {"name": "shop", "profile": "shop", "flags": {"send_anonymous_usage_stats": False}}
FILES = {
    "dbt_project.yml": json.dumps(PROJECT),
    "profiles.yml": json.dumps({"shop": {"target": "test", "outputs": {"test": TARGET}}}),
    "models/appended.sql": """{{ config(materialized='incremental') }}
        select * from {{ ref('items') }}
        {% if is_incremental() %} where id > (select max(id) from {{ this }}) {% endif %}""",
    "models/replaced.sql": """{{ config(materialized='incremental', unique_key='id') }}
        select * from {{ ref('items') }}""",
    "snapshots/history.sql": """{% snapshot history %}
        {{ config(unique_key='id', strategy='check', check_cols=['stock']) }}
        select * from {{ ref('items') }} {% endsnapshot %}""",
    "seeds/items.csv": "",
}

for name, content in FILES.items():
    Path(name).parent.mkdir(exist_ok=True)
    Path(name).write_text(content)
for rows in "1,saw,2\n2,axe,3\n", "1,saw,4\n2,axe,3\n3,awl,1\n":
    Path("seeds/items.csv").write_text("id,name,stock\n" + rows)
    subprocess.run([Path(sys.executable).with_name("dbt"), "build"], check=True)

cursor = psycopg2.connect("").cursor()
for table, expected in {
    "items": [(1, 4), (2, 3), (3, 1)],
    "appended": [(1, 2), (2, 3), (3, 1)],
    "replaced": [(1, 4), (2, 3), (3, 1)],
    "history WHERE dbt_valid_to IS NULL": [(1, 4), (2, 3), (3, 1)],
    "history WHERE dbt_valid_to IS NOT NULL": [(1, 2)],
}.items():
    cursor.execute(f"SELECT id, stock FROM marts.{table} ORDER BY id")
    assert (found := cursor.fetchall()) == expected, (table, found)
