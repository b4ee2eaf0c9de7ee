"""Checks the words that `alluvium sql` knows, and what it sends to a terminal.

Usage: shell_terminal.py PROGRAM HOST:PORT.
"""

import contextlib
import os
import pty
import subprocess
import sys
import tempfile

PROGRAM, ADDRESS = sys.argv[1:3]
VALUE = "chr(27) || '[2J' || chr(155) || chr(8238)"


def session(*lines: str) -> str:
    """Types lines into a shell, which must then exit, and returns all that the terminal got."""
    keys, terminal = pty.openpty()
    with tempfile.TemporaryDirectory() as state:
        # On a dumb terminal, the line editor sends no escape sequences of its own.
        env = {"ALLUVIUM_ADDR": ADDRESS, "TERM": "dumb", "XDG_STATE_HOME": state}
        shell = subprocess.Popen(
            [PROGRAM, "sql"], stdin=terminal, stdout=terminal, stderr=terminal, env=env
        )
        os.close(terminal)
        os.write(keys, "".join(f"{line}\n" for line in lines).encode())
        shown = b""
        # Reading fails once the shell has closed the terminal.
        with contextlib.suppress(OSError):
            while part := os.read(keys, 4096):
                shown += part
        assert shell.wait() == 0, shown
    os.close(keys)
    return shown.decode()


def main() -> None:
    for word, leave in [("help", "exit"), ("HELP;", "quit;"), ("\\?", "\\q")]:
        shown = session(word, leave)
        assert "list streams" in shown and "error" not in shown, shown
    for name in ["table", "csv", "spreadsheet", "json", "ndjson"]:
        shown = session(f"\\format {name}", f"SELECT {VALUE} AS v;", "exit")
        assert "[2J\\u009b\\u202e" in shown, shown
        assert not set(shown) & set("\x1b\x9b\u202e"), ascii(shown)


main()
