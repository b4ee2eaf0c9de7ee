"""The commands of `alluvium sql`, typed at a terminal.

Usage: shell.py PROGRAM HOST:PORT. Exits with 0 when everything is as it should be.
"""

import os
import pty
import subprocess
import sys
import tempfile

PROGRAM, ADDRESS = sys.argv[1:3]
STATE = tempfile.TemporaryDirectory()
# A terminal that cannot move its cursor: lines are taken as they are, and not shown again.
ENV = {"ALLUVIUM_ADDR": ADDRESS, "TERM": "dumb", "XDG_STATE_HOME": STATE.name}

keys, terminal = pty.openpty()
shell = subprocess.Popen(
    [PROGRAM, "sql", "--format", "table"],
    stdin=terminal, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, env=ENV, encoding="utf-8",
)


def press(line):
    os.write(keys, f"{line}\n".encode())


def until(words):
    said = ""
    while words not in said:
        line = shell.stdout.readline()
        assert line, f"the shell ended before {words!r}:\n{said}"
        print(line, end="", flush=True)
        said += line
    return said


def typed(line):
    """All that the shell says to a line: it answers the next one after that."""
    press(line)
    press("\\done")
    return until("invalid command \\done; try \\? for help")


def elsewhere(sql):
    subprocess.run([PROGRAM, "sql", "-e", sql], env=ENV, check=True)


typed("CREATE STREAM fares (cost BIGINT);")
assert "fares" in typed("\\d")
said = typed("\\d fares")
assert "cost" in said and "BIGINT" in said
assert " ms" in typed("SELECT 1;")
assert "timing is off" in typed("\\timing")
assert " ms" not in typed("SELECT 1;")

assert "ROLLBACK" in typed("BEGIN; INSERT INTO fares VALUES (1); ROLLBACK;")
typed("BEGIN; INSERT INTO fares VALUES (400); SAVEPOINT a; INSERT INTO fares VALUES (2);")
assert "COMMIT" in typed("ROLLBACK TO a; COMMIT;")
assert "400" in typed("SELECT sum(cost) AS total FROM fares;")
press("\\watch 0.1")
until("400")
elsewhere("INSERT INTO fares VALUES (23)")
until("423")
# It ends with the first failure.
elsewhere("DROP STREAM fares")
assert "error" in typed("")
press("\\q")
assert shell.wait() == 0
