"""A call of `Subscribe` that starts again on another node when it fails."""

import threading
from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator
from typing import Any, Generic, Self, TypeVar

import grpc

from .connection import Connection, Patience
from .errors import Error

T = TypeVar("T")


class Resuming(ABC, Generic[T]):
    """An endless iterator. Any thread may call `close`, which ends the iteration."""

    def __init__(self, connection: Connection, name: str, where: str) -> None:
        self._connection, self._request = connection, {"view": name, "where": where}
        self._closed = threading.Event()
        self._call: Any = None
        self._items = self._resume()
        #: The outcome of `_read_ahead`, until the iteration reaches it.
        self._ahead: list[T | Error] = []

    @abstractmethod
    def _start(self) -> dict[str, Any]:
        """Returns the fields of the request that say where the next call starts."""

    @abstractmethod
    def _receive(self, responses: Iterable[Any]) -> Iterator[T | None]:
        """Yields the items of one call, and `None` when the node has accepted it."""

    def _recovers(self, error: Error) -> bool:
        """Returns true if a further call may succeed after this error."""
        return error.is_transient or error.code == "CANCELLED"

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        if self._ahead and self._closed.is_set():
            raise StopIteration
        if not self._ahead:
            return next(self._items)
        item = self._ahead.pop()
        if isinstance(item, Error):
            raise item
        return item

    def _read_ahead(self) -> None:
        """Waits for the first item. An error is raised only by the iteration."""
        try:
            self._ahead.append(next(self._items))
        except Error as error:
            self._ahead.append(error)

    def close(self) -> None:
        self._closed.set()
        if self._call is not None:
            self._call.cancel()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _resume(self) -> Iterator[T]:
        connection = self._connection
        patience = Patience(connection.retry_seconds)
        while not self._closed.is_set():
            node, request = connection.current, self._request | self._start()
            self._call = connection.start(node, "Query.Subscribe", request, None)
            if self._closed.is_set():
                self._call.cancel()
            try:
                for item in self._receive(self._call):
                    patience = Patience(connection.retry_seconds)
                    if item is not None:
                        yield item
                error = connection.failed(node, Error("UNAVAILABLE", "the node ended the call"))
            except grpc.RpcError as failure:
                error = connection.failed(node, failure)
            if self._closed.is_set():
                return
            if not self._recovers(error):
                raise error
            patience.wait(error)
