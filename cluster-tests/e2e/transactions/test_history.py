"""The checker accepts a valid history, and finds each anomaly that is planted in it."""

import unittest

from .history import History, Transaction, Write, anomalies


class Checker(unittest.TestCase):
    def setUp(self):
        self.transactions = {
            1: Transaction("committed", [Write(1, 10, 0, 1), Write(2, 11, 0, 1)]),
            2: Transaction("unknown", [Write(1, 20, 10, 2), Write(2, 21, 11, 2)]),
            3: Transaction("committed", [Write(1, 30, 20, 9), Write(1, 31, 30, -5)]),
            4: Transaction("aborted", [Write(1, 40, 31, 8)]),
            5: Transaction("unknown", [Write(1, 50, 31, 16)]),
        }
        self.history = History(self.transactions, {0, 10, 21, 31}, {1, 2, 3}, {1: 7, 2: 3})

    def assert_finds(self, *names):
        self.assertEqual(tuple(text.split(":")[0] for text in anomalies(self.history)), names)

    def test_valid(self):
        self.assert_finds()

    def test_aborted_reads(self):
        self.history.reads |= {40, 50}
        self.assert_finds("aborted read", "aborted read")

    def test_aborted_read_by_a_write(self):
        self.transactions[5].writes[0].replaced = 40
        self.assert_finds("aborted read")

    def test_intermediate_read(self):
        self.history.reads.add(30)
        self.assert_finds("intermediate read")

    def test_dirty_write(self):
        self.transactions[1].writes[1].replaced = 21
        self.transactions[2].writes[1].replaced = 0
        self.assert_finds("dirty write")

    def test_version_replaced_twice(self):
        self.transactions[2].writes[0].replaced = 0
        self.assert_finds("lost increment")

    def test_wrong_final_value(self):
        self.history.changes[2] = 1
        self.assert_finds("lost increment")

    def test_lost_commit(self):
        self.transactions[5].outcome = "committed"
        self.assert_finds("lost commit")

    def test_kept_abort(self):
        self.transactions[2].outcome = "aborted"
        self.assert_finds("kept abort")
