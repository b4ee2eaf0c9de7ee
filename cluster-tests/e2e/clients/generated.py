"""The example in `proto/python/`, twice: the second run appends nothing.

Usage: generated.py HOST:PORT. Exits with 0 when everything is as it should be.
"""

import pathlib
import subprocess
import sys

EXAMPLE = pathlib.Path(__file__).resolve().parents[3] / "proto/python/rides.py"

for events in (3, 0):
    said = subprocess.check_output([sys.executable, EXAMPLE, sys.argv[1]], text=True)
    assert said == f"{events} events appended\nBergen 7\nOslo 42\n", said
