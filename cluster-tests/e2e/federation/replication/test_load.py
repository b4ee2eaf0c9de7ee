"""Short runs of the commands, which make their own assertions."""

import unittest

from . import audit, copy_rate, pgbench


class Load(unittest.TestCase):
    def test_the_sums_of_pgbench_agree_through_kills(self) -> None:
        print(pgbench.run(reads=300, kills=2, scale=1, clients=2, seconds=0.5))

    def test_an_audit_finds_and_repairs_differences(self) -> None:
        print(audit.run(rows=40_000))

    def test_the_timed_copy_is_complete(self) -> None:
        print(copy_rate.run(rows=20_000, runs=1))
