"""DuckDB attaches the database of shop.sql, and reads a table and a materialized view."""

from importlib.metadata import files

import duckdb

# The extension comes from a package instead of the internet. DuckDB checks its signature.
packaged = files("duckdb-extension-postgres-scanner") or []
[extension] = [file.locate() for file in packaged if file.suffix == ".duckdb_extension"]
db = duckdb.connect(config={"autoinstall_known_extensions": False})
db.load_extension(str(extension))
db.execute("ATTACH '' AS shop (TYPE postgres)")
assert db.sql("SELECT name FROM shop.items WHERE kind = 'tool' AND id > 1").fetchall() == [("axe",)]
assert db.sql("SELECT count(*) FROM shop.items").fetchall() == [(2,)]
assert db.sql("SELECT * FROM shop.totals").fetchall() == [("tool", 5)]
keys = db.sql("SELECT key FROM (DESCRIBE shop.items)").fetchall()
assert keys == [("PRI",), ("UNI",), (None,), (None,)], keys
