"""Loads files with `alluvium ingest --create` and compares each stream with DuckDB's reading.

Usage: real_files.py BINARY CLIENT_ADDRESS HTTP_ADDRESS DIRECTORY...
Exits with 0 if every stream has the types and the values that DuckDB finds, in the same order.
"""

import gzip
import json
import subprocess
import sys
import urllib.request
from pathlib import Path

import duckdb
import pyarrow

BINARY, CLIENT, HTTP, *DIRECTORIES = sys.argv[1:]

# DuckDB too reads the whole file before it chooses types.
CSV = "read_csv($1, sample_size = -1)"
JSON = "read_json($1, sample_size = -1)"
READERS = {
    ".parquet": "read_parquet($1)",
    ".csv": CSV,
    ".tsv": CSV,
    ".json": JSON,
    ".jsonl": JSON,
    ".ndjson": JSON,
}


def extension(path: Path) -> str:
    return path.with_suffix("").suffix if path.suffix == ".gz" else path.suffix


def read_file(path: Path) -> pyarrow.Table:
    if extension(path) == ".log":
        text = gzip.decompress(path.read_bytes()) if path.suffix == ".gz" else path.read_bytes()
        return pyarrow.table({"line": [line.decode() for line in text.splitlines() if line]})
    database = duckdb.connect()
    database.execute("SET TimeZone = 'UTC'")
    sql = f"SELECT * FROM {READERS[extension(path)]}"
    if READERS[extension(path)] != JSON:
        return database.execute(sql, [str(path)]).to_arrow_table()
    # A struct would turn missing keys into nulls, so objects are read as they are.
    described = database.execute(f"DESCRIBE {sql}", [str(path)]).fetchall()
    types = {
        name: "JSON" if kind.startswith(("STRUCT", "MAP")) else kind for name, kind, *_ in described
    }
    sql = "SELECT * FROM read_json($1, columns = $2)"
    return database.execute(sql, [str(path), types]).to_arrow_table()


def read_stream(name: str) -> pyarrow.Table:
    sql = f"SELECT * FROM {name} ORDER BY _offset"
    headers = {"content-type": "text/plain", "accept": "application/vnd.apache.arrow.stream"}
    request = urllib.request.Request(f"http://{HTTP}/v1/sql", sql.encode(), headers)
    with urllib.request.urlopen(request) as response:
        return pyarrow.ipc.open_stream(response.read()).read_all()


def difference(found: pyarrow.ChunkedArray, expected: pyarrow.ChunkedArray, is_json: bool) -> str:
    """Describes the first difference between two columns, or returns the empty string."""
    if found.type == pyarrow.string_view():
        found = found.cast(pyarrow.string())
    if found.type != expected.type and not is_json:
        return f"type {found.type}, not {expected.type}"
    if found.equals(expected):
        return ""
    for row, pair in enumerate(zip(found.to_pylist(), expected.to_pylist(), strict=True), 1):
        one, other = (json.loads(it) if is_json and isinstance(it, str) else it for it in pair)
        if one != other and repr(one) != repr(other):  # NaN equals only its own text
            return f"row {row} has {one!r}, not {other!r}"
    return ""


def compare(path: Path, name: str) -> list[str]:
    """Loads a file into the stream `name` and returns the differences."""
    command = [BINARY, "ingest", "--addr", CLIENT, "--create", name, str(path)]
    loaded = subprocess.run(command, capture_output=True, text=True)
    if loaded.returncode != 0:
        return [loaded.stderr]
    found, expected = read_stream(name), read_file(path)
    if found.shape != expected.shape:
        return [f"{found.shape} rows and columns, not {expected.shape}"]
    print(f"{path.name}: {found.num_rows} rows, {found.num_columns} columns")
    problems = []
    for field, column, wanted in zip(found.schema, found.columns, expected.columns, strict=True):
        is_json = (field.metadata or {}).get(b"alluvium.type") == b"json"
        if problem := difference(column, wanted, is_json):
            problems.append(f"column {field.name}: {problem}")
    return problems


def main() -> None:
    paths = sorted(path for directory in DIRECTORIES for path in Path(directory).rglob("*"))
    paths = [path for path in paths if extension(path) in [*READERS, ".log"]]
    assert paths, f"no data files in {DIRECTORIES}"
    problems = [
        f"{path}: {problem}"
        for number, path in enumerate(paths)
        for problem in compare(path, f"file_{number}")
    ]
    assert not problems, "\n".join(problems)
    print(f"all {len(paths)} streams equal their files")


main()
