"""Fills in the expected rows of sqllogictest files from a real PostgreSQL.

Usage: record.py CONNECTION_STRING FILE.slt...

Each file runs in a database of its own, which is dropped afterwards. Streams become tables, and
materialized views become views, which are always current. Records that PostgreSQL treats otherwise
than the file says are listed, and make the exit status 1. main.rs describes the format.
"""

import os
import re
import sys
from pathlib import Path
from typing import Any

import psycopg

NOT_FOR_POSTGRES = {"onlyif alluvium", "skipif postgres"}


def translate(sql: str) -> str:
    """Returns PostgreSQL's form of a statement."""
    if re.match(r"(?i)CREATE\s+STREAM", sql):
        sql = re.sub(r"(?is)\)\s*(PARTITION\s+BY|WITH)\s*\(.*", ")", sql)
        sql = re.sub(r"(?i)(?<=\w )JSON\b", "JSONB", sql)
    sql = re.sub(r"(?i)^(CREATE|DROP|ALTER)\s+STREAM", r"\1 TABLE", sql)
    return re.sub(r"(?i)^(CREATE|CREATE OR REPLACE|DROP|ALTER)\s+MATERIALIZED", r"\1", sql)


def cell(value: bytes | None) -> str:
    """Spells a value as values.rs does."""
    if value is None:
        return "NULL"
    text = value.decode().replace("|", "(bar)").replace("\n", "(newline)")
    return {"": "(empty)", "NULL": "(NULL)"}.get(text, re.sub(" $", "(space)", text))


def rows(result: Any, options: list[str]) -> list[str]:
    """Returns the lines of a query's result."""
    columns = range(result.nfields)
    lines = [
        "|".join(cell(result.get_value(row, column)) for column in columns)
        for row in range(result.ntuples)
    ]
    if "rowsort" in options:
        lines.sort()
    if "names" in options:
        lines.insert(0, "|".join(result.fname(column).decode() for column in columns))
    return lines


def record(connection: Any, block: str, problems: list[str]) -> str:
    """Runs the record in a block of lines, and returns the block with PostgreSQL's rows."""
    lines = block.split("\n")
    starts = [at for at, line in enumerate(lines) if re.match(r"(query|statement)\b", line)]
    if not starts or NOT_FOR_POSTGRES.intersection(lines[: starts[0]]):
        return block
    kind, *options = lines[starts[0]].split()
    end = lines.index("----") if "----" in lines else len(lines)
    sql = "\n".join(lines[starts[0] + 1 : end])
    must_fail = options[:1] == ["error"]
    try:
        result = connection.execute(translate(sql)).pgresult
    except psycopg.Error as error:
        if not must_fail:
            problems.append(f"{sql}\nPostgreSQL fails: {error.diag.message_primary}")
        return block
    if must_fail:
        problems.append(f"{sql}\nPostgreSQL does not fail: {rows(result, [])}")
    if must_fail or kind == "statement":
        return block
    return "\n".join([*lines[:end], "----", *rows(result, options)])


def record_file(server: str, path: Path) -> list[str]:
    """Rewrites a file, and returns its problems."""
    database = f"slt_{os.getpid()}"
    blocks = re.split(r"\n{2,}", path.read_text().strip("\n"))
    problems: list[str] = []
    with psycopg.connect(server, autocommit=True) as admin:
        admin.execute(
            f"CREATE DATABASE {database} TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C.UTF-8'"
        )
        try:
            with psycopg.connect(server, dbname=database, autocommit=True) as connection:
                connection.prepare_threshold = None
                connection.execute("SET TIME ZONE 'UTC'")
                blocks = [record(connection, block, problems) for block in blocks]
        finally:
            admin.execute(f"DROP DATABASE {database} WITH (FORCE)")
    path.write_text("\n\n".join(blocks) + "\n")
    return [f"{path.name}: {problem}" for problem in problems]


def main() -> None:
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    problems = [line for name in sys.argv[2:] for line in record_file(sys.argv[1], Path(name))]
    if problems:
        sys.exit("\n\n".join(problems))


if __name__ == "__main__":
    main()
