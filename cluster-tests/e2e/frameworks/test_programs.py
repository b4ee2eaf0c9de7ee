"""Runs each program of `programs/` in an empty directory, against a node of its own."""

import os
import subprocess
import tempfile
import unittest
from pathlib import Path

from federation.servers import CACHE, Node, installed

PROGRAMS = Path(__file__).with_name("programs")
SHOP = (PROGRAMS / "shop.sql").read_text()
MODULES = CACHE / "frameworks-node/node_modules"


def run(node: Node, *command: str | Path, stdin: str = "", **variables: str) -> str:
    environment = {
        **os.environ,
        "PGHOST": "127.0.0.1",
        "PGPORT": str(node.port),
        "PGUSER": "test",
        "PGDATABASE": "alluvium",
        "DATABASE_URL": f"postgres://test@127.0.0.1:{node.port}/alluvium",
        "NODE_PATH": str(MODULES),
        "DO_NOT_TRACK": "1",
        "DBT_SEND_ANONYMOUS_USAGE_STATS": "false",
        **variables,
    }
    with tempfile.TemporaryDirectory() as folder:
        done = subprocess.run(
            command, cwd=folder, env=environment, input=stdin, capture_output=True, text=True
        )
    assert done.returncode == 0, done.stdout[-3000:] + done.stderr
    return done.stdout


class Programs(unittest.TestCase):
    def setUp(self):
        self.node = self.enterContext(Node())

    def python(self, program, *arguments, environment="frameworks-venv", **variables):
        python = installed(environment, CACHE / environment, "bin/python")
        run(self.node, python, PROGRAMS / program, *arguments, **variables)

    def javascript(self, program):
        installed("frameworks-node", MODULES, "pg")
        run(self.node, "node", PROGRAMS / program)

    def test_django(self):
        self.python("django_shop.py")

    def test_django_with_its_foreign_keys(self):
        options = "-c alluvium.foreign_keys=not_enforced"
        self.python("django_shop.py", "--with-auth", PGOPTIONS=options)

    def test_alembic(self):
        self.python("alembic_shop.py")

    def test_active_record(self):
        installed("ActiveRecord", Path("/usr/share"), "rubygems-integration/*/gems/activerecord-*")
        run(self.node, "ruby", PROGRAMS / "active_record_shop.rb")

    def test_sequelize(self):
        self.javascript("sequelize_shop.cjs")

    def test_typeorm(self):
        self.javascript("typeorm_shop.cjs")

    def test_drizzle(self):
        self.javascript("drizzle_shop.cjs")

    def test_jdbc(self):
        driver = installed("JDBC", Path("/usr/share/java"), "postgresql.jar")
        self.node.sql(SHOP)
        run(self.node, "java", "-XX:TieredStopAtLevel=1", "-cp", driver, PROGRAMS / "Metadata.java")

    def test_duckdb(self):
        self.node.sql(SHOP)
        self.python("duckdb_attach.py")

    def test_dbt(self):
        self.python("dbt_shop.py", environment="dbt-venv")
