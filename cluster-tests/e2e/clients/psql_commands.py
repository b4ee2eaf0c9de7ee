"""The catalog commands of psql.

Usage: psql_commands.py HOST:PORT. Exits with 0 when everything is as it should be.
"""

import subprocess
import sys

URI = f"postgresql://alluvium@{sys.argv[1]}/alluvium"


def psql(*commands, status=0):
    """Returns all that psql prints, with each run of whitespace as one space."""
    arguments = [f"--command={command}" for command in commands]
    done = subprocess.run(
        ["psql", "--no-psqlrc", "--set=ON_ERROR_STOP=1", URI, *arguments],
        stdout=subprocess.PIPE, stderr=subprocess.STDOUT, encoding="utf-8",
    )
    assert done.returncode == status, f"{commands}:\n{done.stdout}"
    assert status or "ERROR" not in done.stdout, f"{commands}:\n{done.stdout}"
    return " ".join(done.stdout.split())


psql(
    "CREATE STREAM orders (id UUID NOT NULL, price NUMERIC(9, 2), tags TEXT[])",
    "CREATE VIEW dear AS SELECT id FROM orders WHERE price > 100",
    "CREATE MATERIALIZED VIEW totals AS SELECT id, count(*) AS n FROM orders GROUP BY id",
)

EXPECTED = {
    r"\d+ orders": ['Table "public.orders"', "id | uuid | | not null", "numeric(9,2)", "text[]"],
    r"\d+ dear": ['View "public.dear"', "id | uuid", "View definition: SELECT id FROM orders"],
    r"\d+ totals": ['Materialized view "public.totals"', "n | bigint", "GROUP BY id;"],
    r"\d+": ["orders | table", "dear | view", "totals | materialized view", "(3 rows)"],
    r"\dt+": ["orders | table | alluvium | permanent", "(1 row)"],
    r"\dv+": ["dear | view", "(1 row)"],
    r"\dm+": ["totals | materialized view", "(1 row)"],
    r"\dn+": ["public | alluvium"],
    r"\dp": ["orders | table", "(3 rows)"],
    r"\df": ["(0 rows)"],
    r"\df+": ["(0 rows)"],
    r"\dT+": ["(0 rows)"],
    r"\du+": ["alluvium"],
    r"\l+": ["alluvium | alluvium | UTF8", "(1 row)"],
    r"\sv dear": ["CREATE OR REPLACE VIEW public.dear AS SELECT id FROM orders"],
}
for command, parts in EXPECTED.items():
    printed = psql(command)
    for part in parts:
        assert part in printed, f"{command} lacks {part!r}:\n{printed}"

assert "prize" in psql("SELECT prize FROM orders", status=1)
print("ok")
