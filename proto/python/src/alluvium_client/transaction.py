"""Interactive transactions."""

import contextlib
import queue
import warnings
from collections.abc import Iterator
from typing import Any, Self

import grpc

from . import statements
from .connection import Connection
from .errors import Error
from .frontier import Frontier
from .result import Result, collect
from .statements import Value

_CODE_NAMES = {code.value[0]: code.name for code in grpc.StatusCode}


class Transaction:
    """A READ COMMITTED transaction, for one thread at a time.

    Nothing is retried. After an `Error` with the code `ABORTED`, run the whole transaction again.
    """

    def __init__(self, connection: Connection, node: int) -> None:
        self._connection = connection
        self._node = node
        self._requests: queue.SimpleQueue[dict[str, Any] | None] = queue.SimpleQueue()
        requests = iter(self._requests.get, None)
        self._call = connection.start(node, "Transactions.Run", requests, None)
        self._is_open = True
        self._is_ended_by_caller = False
        self._rollback_cause: str | None = None
        #: After the commit, a frontier for each stream that was written.
        self.frontiers: tuple[Frontier, ...] = ()

    def query(self, sql: str, *parameters: Value, timeout: float | None = None) -> Result:
        """Runs one statement. An error outside a `savepoint` block rolls the transaction back."""
        timeout_ms = 0 if timeout is None else max(1, round(1000 * timeout))
        bound = statements.bind(sql, parameters)
        return self._step(statement={"sql": bound, "timeout_ms": timeout_ms})

    @contextlib.contextmanager
    def savepoint(self) -> Iterator[None]:
        """Undoes the statements of its `with` block on an exception. The transaction goes on."""
        # Blocks nest, and a name refers to its latest savepoint, so one name serves all.
        self._step(savepoint="block")
        try:
            yield
            self._step(release="block")
        except BaseException:
            if self._is_open:
                _warn(self._step(rollback_to="block"))
                self._step(release="block")
            raise

    def commit(self) -> None:
        """Commits. An `Error` with the SQLSTATE 40003 means that the outcome is unknown."""
        self._is_ended_by_caller = True
        try:
            self.frontiers = self._step(commit={}).frontiers
        except Error as error:
            # Only the node knows the outcome, and each of its errors has a SQLSTATE.
            if error.sqlstate is not None:
                raise
            message = f"the transaction may or may not have committed: {error}"
            raise Error("UNKNOWN", message, sqlstate="40003") from None
        finally:
            self._close()

    def rollback(self) -> None:
        """Rolls back, unless the transaction has ended."""
        self._is_ended_by_caller = True
        try:
            if self._is_open:
                _warn(self._step(rollback={}))
        except Error as error:
            # A node rolls back by itself when it loses the call.
            if error.code != "UNAVAILABLE":
                raise
        finally:
            self._close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, exception: type[BaseException] | None, *_: object) -> None:
        if exception is not None:
            self.rollback()
        elif not self._is_ended_by_caller:
            self.commit()

    def _step(self, **request: Any) -> Result:
        if not self._is_open:
            message = "the transaction has ended; begin another"
            if self._rollback_cause is not None:
                message = f"the transaction was rolled back after an error: {self._rollback_cause}"
            raise Error("INVALID_ARGUMENT", message, sqlstate="25P02")
        try:
            self._requests.put(request)
            responses = self._receive()
        except BaseException as error:
            # A commit that fails may have taken effect.
            if "commit" not in request:
                self._rollback_cause = str(error) or type(error).__name__
            # The responses to an interrupted step must not be taken for those of the next.
            self._close()
            raise
        if responses[-1].HasField("failure"):
            failure = responses[-1].failure
            raise Error(_CODE_NAMES[failure.code], failure.message, sqlstate=failure.sql_state)
        return collect(response.result for response in responses)

    def _receive(self) -> list[Any]:
        responses = []
        try:
            for response in self._call:
                responses.append(response)
                if response.HasField("failure") or response.result.HasField("summary"):
                    return responses
        except grpc.RpcError as failure:
            raise self._connection.failed(self._node, failure) from None
        raise Error("UNAVAILABLE", "the call ended before its result")

    def _close(self) -> None:
        self._is_open = False
        self._call.cancel()
        self._requests.put(None)


def _warn(result: Result) -> None:
    for notice in result.notices:
        warnings.warn(notice, stacklevel=3)
