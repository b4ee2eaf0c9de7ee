"""Keeps copies of tables and views from their subscriptions."""

import threading
from contextlib import ExitStack
from typing import Any

import alluvium_client

from .comparison import Difference, as_multiset, require_equal
from .steps import Subscription

#: The time after which a copy that still differs from the model counts as wrong.
WAIT_SECONDS = 90


class Subscriber(ExitStack):
    """Owns a client and its subscription."""

    def __init__(self, client: alluvium_client.Client, request: Subscription) -> None:
        super().__init__()
        self.request = request
        self.subject = f"a subscription to {request.name} as {request.user}"
        self.enter_context(client)
        self.changes = self.enter_context(client.subscribe(request.name))
        self.rows: list[tuple[Any, ...]] = []
        self.has_snapshot = False

    def reach(self, expected: list[Any]) -> None:
        """Applies changes until the copy has these rows."""
        deadline = threading.Timer(WAIT_SECONDS, self.changes.close)
        deadline.start()
        try:
            while not self.has_snapshot or as_multiset(self.rows) != as_multiset(expected):
                changes = next(self.changes, None)
                if changes is None:
                    require_equal(self.subject, self.rows, expected)
                    raise Difference(f"{self.subject}: no snapshot has arrived")
                if changes.is_snapshot:
                    self.rows = []
                    self.has_snapshot = True
                for change in changes.rows():
                    self._apply(change)
        except alluvium_client.Error as error:
            raise Difference(f"{self.subject}: failed with {error}") from None
        finally:
            deadline.cancel()

    def _apply(self, change: dict[str, Any]) -> None:
        row = tuple(change[column] for column in self.request.columns)
        if width := self.request.key_width:
            # Either kind of change takes the place of the group's row.
            self.rows = [other for other in self.rows if other[:width] != row[:width]]
        elif change["_change"] == "remove":
            if row not in self.rows:
                raise Difference(f"{self.subject}: {row} is removed, but was not sent")
            self.rows.remove(row)
        if change["_change"] == "upsert":
            self.rows.append(row)
