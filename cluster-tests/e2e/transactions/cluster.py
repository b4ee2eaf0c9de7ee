"""Starts three nodes, and injects faults into them. None of this needs root."""

import os
import socket
import threading
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from federation.servers import Node, installed, until_redundant

#: Nodes listen on 127.0.0.1 and advertise this address, where a relay has the same port.
RELAY_HOST = "127.0.0.2"


@contextmanager
def started(nodes: list[Node]) -> Iterator[list[Node]]:
    """Makes one cluster of nodes that have not been started."""
    with ExitStack() as stack:
        for node in nodes[1:]:
            node.flags.append(f"--seeds={nodes[0].peer}")
        for node in nodes:
            stack.enter_context(node)
        if len(nodes) > 1:
            until_redundant(nodes)
        yield nodes


@contextmanager
def killed(*nodes: Node) -> Iterator[None]:
    """Kills nodes, and afterwards starts them together, because none may be ready alone."""
    for node in nodes:
        node.kill()
    try:
        yield
    finally:
        for node in nodes:
            node.launch()
        for node in nodes:
            node.await_start()


def shift_clock(node: Node, seconds: int) -> None:
    """Sets a node's wall clock ahead, from its next start."""
    library = installed("libfaketime", Path("/usr/lib"), "*/faketime/libfaketimeMT.so.1")
    node.options["env"].update(
        LD_PRELOAD=str(library), FAKETIME=f"{seconds:+}", FAKETIME_DONT_FAKE_MONOTONIC="1"
    )


class Network(ExitStack):
    """Relays the traffic between nodes that have not been started, and can hold it back."""

    def __init__(self, nodes: Sequence[Node]) -> None:
        super().__init__()
        self.is_connected = {node: threading.Event() for node in nodes}
        for node in nodes:
            self.is_connected[node].set()
            node.flags.append(f"--advertise={RELAY_HOST}")
            for address in (node.peer, node.client):
                port = int(address.rpartition(":")[2])
                listener = self.enter_context(socket.create_server((RELAY_HOST, port)))
                self.callback(listener.shutdown, socket.SHUT_RDWR)
                threading.Thread(target=self._accept, args=(listener, node), daemon=True).start()

    @contextmanager
    def split(self, node: Node) -> Iterator[None]:
        """Cuts a node off from its peers, but not from its clients."""
        self.is_connected[node].clear()
        try:
            yield
        finally:
            self.is_connected[node].set()

    def _accept(self, listener: socket.socket, node: Node) -> None:
        with suppress(OSError):
            while True:
                incoming, _ = listener.accept()
                threading.Thread(target=self._relay, args=(incoming, node), daemon=True).start()

    def _relay(self, incoming: socket.socket, node: Node) -> None:
        address = ("127.0.0.1", incoming.getsockname()[1])
        with suppress(OSError), incoming, socket.create_connection(address) as outgoing:
            remote = _remote_sockets(incoming)
            ends = [node, *(other for other in self.is_connected if remote & _open_files(other))]
            back = threading.Thread(target=self._copy, args=(outgoing, incoming, ends), daemon=True)
            back.start()
            self._copy(incoming, outgoing, ends)
            back.join()

    def _copy(self, source: socket.socket, target: socket.socket, ends: list[Node]) -> None:
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while chunk := source.recv(1 << 16):
                for node in ends:
                    self.is_connected[node].wait()
                target.sendall(chunk)
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)


def _remote_sockets(connection: socket.socket) -> set[str]:
    """Names the other end of a loopback connection, as its process's file descriptor does."""
    ports = (f"{connection.getpeername()[1]:04X}", f"{connection.getsockname()[1]:04X}")
    rows = map(str.split, Path("/proc/net/tcp").read_text().splitlines())
    return {f"socket:[{row[9]}]" for row in rows if (row[1][-4:], row[2][-4:]) == ports}


def _open_files(node: Node) -> set[str]:
    names = set()
    if node.process and node.process.returncode is None:
        for descriptor in Path(f"/proc/{node.process.pid}/fd").glob("*"):
            with suppress(OSError):
                names.add(os.readlink(descriptor))
    return names
