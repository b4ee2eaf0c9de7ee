"""Alembic generates and runs two migrations, and SQLAlchemy maps the tables that it reflects."""

from pathlib import Path

import sqlalchemy as sa
from alembic import command
from alembic.config import Config
from sqlalchemy.dialects.postgresql import JSONB
from sqlalchemy.ext.automap import automap_base
from sqlalchemy.orm import Session

URL = "postgresql+psycopg://"


def model(version: int) -> sa.MetaData:
    metadata = sa.MetaData()
    table = sa.Table(
        "items",
        metadata,
        sa.Column("id", sa.Integer, primary_key=True),
        sa.Column("name", sa.String(30 * version), nullable=False, unique=True),
        sa.Column("kind", sa.Text, index=True, comment="a shelf"),
        sa.Column("price", sa.Numeric(8, 2)),
        sa.Column("details", JSONB),
        sa.Column("created", sa.DateTime(timezone=True), server_default=sa.func.now()),
        sa.CheckConstraint("price >= 0", name="not_negative"),
    )
    if version == 2:
        table.append_column(sa.Column("stock", sa.Integer, nullable=False, server_default="0"))
    return metadata


command.init(Config("alembic.ini"), "migrations")
script = Path("migrations/env.py")
script.write_text(script.read_text().replace("data = None", "data = config.attributes['model']"))
config = Config("alembic.ini")
config.set_main_option("sqlalchemy.url", URL)
for number in 1, 2:
    config.attributes["model"] = model(number)
    command.revision(config, autogenerate=True)
    command.upgrade(config, "head")
# This fails if the catalog differs from the model.
command.check(config)

engine = sa.create_engine(URL)
base = automap_base()
base.prepare(autoload_with=engine)
Item = base.classes["items"]
with engine.begin() as connection:
    connection.exec_driver_sql(
        "CREATE MATERIALIZED VIEW totals AS SELECT kind, sum(stock) AS total FROM items GROUP BY 1"
    )
with Session(engine) as session:
    saw = Item(name="saw", kind="tool", stock=2, details={"teeth": 40})
    session.add_all([saw, Item(name="axe", kind="tool", stock=3, details={})])
    session.commit()
    saw.stock = 100
    session.flush()
    session.rollback()
    assert (saw.id, saw.stock, saw.details) == (1, 2, {"teeth": 40})
    totals = sa.Table("totals", sa.MetaData(), autoload_with=engine)
    assert [tuple(row) for row in session.execute(sa.select(totals))] == [("tool", 5)]
