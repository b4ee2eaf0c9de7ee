"""The connections to a cluster's nodes, and retries that move from one node to the next."""

import base64
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, TypeVar

import grpc

from . import protocol
from .errors import Error, from_grpc

T = TypeVar("T")

#: The longest wait for a node to accept a connection before the next one is tried.
CONNECT_SECONDS = 2.0
PAUSE_SECONDS_MAX = 1.0
OPTIONS = [
    ("grpc.max_receive_message_length", -1),
    ("grpc.max_reconnect_backoff_ms", 1_000),
    # Pings end the calls to a node that has stopped without closing its connections.
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 10_000),
    ("grpc.http2.ping_timeout_ms", 10_000),
    ("grpc.http2.max_pings_without_data", 0),
]


@dataclass(frozen=True)
class Tls:
    """Encryption, with files in PEM format. Without `roots`, the usual authorities are trusted."""

    roots: bytes | None = None
    #: The client's own certificate and key, if it authenticates with them.
    certificate: bytes | None = None
    key: bytes | None = field(default=None, repr=False)


def authorization(user: str | None, password: str, token: str | None) -> list[tuple[str, str]]:
    """Returns the header that authenticates each call."""
    if token is not None:
        return [("authorization", f"Bearer {token}")]
    if user is not None:
        encoded = base64.b64encode(f"{user}:{password}".encode()).decode()
        return [("authorization", f"Basic {encoded}")]
    return []


class Patience:
    """Paces the retries of one operation, and ends them after a time."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._deadline: float | None = None
        self._pause = 0.02

    def wait(self, error: Error) -> None:
        """Pauses after a failure, or raises it if the time since the first one is up."""
        now = time.monotonic()
        if self._deadline is None:
            self._deadline = now + self._seconds
        if self._deadline <= now:
            raise error
        time.sleep(min(error.retry_after or self._pause, self._deadline - now))
        self._pause = min(2 * self._pause, PAUSE_SECONDS_MAX)


class Connection:
    """Calls go to one node until it fails. Threads may share a connection."""

    def __init__(
        self,
        addresses: Sequence[str],
        headers: list[tuple[str, str]],
        tls: Tls | None,
        retry_seconds: float,
    ) -> None:
        if not addresses:
            raise ValueError("give the address of at least one node, such as 127.0.0.1:7400")
        self.addresses, self.headers, self.tls = list(addresses), headers, tls
        self.retry_seconds = retry_seconds
        self._channels = [self._open(address) for address in addresses]
        self.current = 0

    def _open(self, address: str) -> Any:
        if self.tls is None:
            return grpc.insecure_channel(address, OPTIONS)
        credentials = grpc.ssl_channel_credentials(
            self.tls.roots, self.tls.key, self.tls.certificate
        )
        return grpc.secure_channel(address, credentials, OPTIONS)

    def close(self) -> None:
        for channel in self._channels:
            channel.close()

    def start(self, node: int, method: str, fields: protocol.Fields, timeout: float | None) -> Any:
        """Makes one call to one node. Raises `grpc.RpcError`, also while a stream is read."""
        channel = self._channels[node]
        return protocol.start(channel, method, fields, metadata=self.headers, timeout=timeout)

    def failed(self, node: int, failure: Any) -> Error:
        """Converts the failure of a call, and moves on to the next node if that may help."""
        error = failure if isinstance(failure, Error) else from_grpc(failure)
        if error.code in ("UNAVAILABLE", "DEADLINE_EXCEEDED"):
            self.current = (node + 1) % len(self._channels)
        return error

    def retried(self, attempt: Callable[[int], T], also: Sequence[str] = ()) -> T:
        """Repeats an idempotent call after transient errors, and after those with these codes."""
        patience = Patience(self.retry_seconds)
        while True:
            node = self.current
            try:
                return attempt(node)
            except (grpc.RpcError, Error) as failure:
                error = self.failed(node, failure)
            if not error.is_transient and error.code not in also:
                raise error
            patience.wait(error)

    def once(self, attempt: Callable[[int], T]) -> T:
        """Makes a call that must not be repeated, to a node that has just answered."""
        node = self.retried(self._probe, also=["DEADLINE_EXCEEDED"])
        try:
            return attempt(node)
        except grpc.RpcError as failure:
            raise self.failed(node, failure) from None

    def _probe(self, node: int) -> int:
        # Any answer shows that the node is up, even one that refuses the call.
        check = self._channels[node].unary_unary("/grpc.health.v1.Health/Check")
        try:
            check(b"", timeout=CONNECT_SECONDS)
        except grpc.RpcError as failure:
            if from_grpc(failure).code in ("UNAVAILABLE", "DEADLINE_EXCEEDED"):
                raise
        return node
