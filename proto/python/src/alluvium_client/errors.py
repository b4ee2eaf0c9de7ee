"""The error that calls raise."""

from typing import Any


class Error(Exception):
    """A call has failed. `code` is the name of its gRPC status, such as `NOT_FOUND`."""

    def __init__(
        self, code: str, message: str, retry_after: float | None = None, sqlstate: str | None = None
    ) -> None:
        super().__init__(code, message, retry_after)
        self.code = code
        self.message = message
        #: The seconds after which the node expects a retry to succeed, if it has said so.
        self.retry_after = retry_after
        #: The SQLSTATE of a failed statement or commit, such as `40001`.
        self.sqlstate = sqlstate

    def __str__(self) -> str:
        return f"{self.code}: {self.message}"

    @property
    def is_transient(self) -> bool:
        """True if a node was unreachable or busy, so that a later attempt may succeed."""
        return self.code == "UNAVAILABLE" or self.retry_after is not None


def from_grpc(error: Any) -> Error:
    """Converts a `grpc.RpcError`."""
    metadata = dict(error.trailing_metadata() or ())
    delay = metadata.get("retry-after-ms")
    retry_after = int(delay) / 1000 if delay else None
    sqlstate = metadata.get("alluvium-sqlstate")
    return Error(error.code().name, error.details() or "", retry_after, sqlstate)
