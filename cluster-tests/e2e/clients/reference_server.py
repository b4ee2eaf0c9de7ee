"""A real PostgreSQL server that lives as long as a test.

    with reference_server() as server:
        psycopg.connect(server.connection_string)

It listens on the loopback address only, trusts the user `postgres`, and sorts text by code point.
"""

import ctypes
import os
import pwd
import random
import signal
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

# Debian keeps the server's programs off the PATH, in one directory for each major version.
VERSIONS = Path("/usr/lib/postgresql")
START_SECONDS_MAX = 120
PR_SET_PDEATHSIG = 1
SETTINGS = {
    "listen_addresses": "127.0.0.1",
    "unix_socket_directories": "",
    "timezone": "UTC",
    "fsync": "off",
    "jit": "off",
    # Tests make statements fail on purpose, and each failure would be printed.
    "log_min_messages": "fatal",
}


@dataclass(frozen=True)
class ReferenceServer:
    """The address of a running server."""

    port: int

    @property
    def connection_string(self) -> str:
        return f"host=127.0.0.1 port={self.port} user=postgres dbname=postgres"


def programs() -> Path:
    """Returns the directory that `POSTGRES_BIN_DIR` names, or that of Debian's newest server."""
    if chosen := os.environ.get("POSTGRES_BIN_DIR"):
        return Path(chosen).absolute()
    found = [path.parent for path in VERSIONS.glob("*/bin/initdb")]
    if not found:
        raise RuntimeError("no PostgreSQL server is installed (Debian: postgresql)")
    return max(found, key=lambda path: float(path.parent.name))


def die_with_parent() -> None:
    """As a `preexec_fn`, makes Linux kill the child when the thread that started it ends."""
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)


@contextmanager
def reference_server() -> Iterator[ReferenceServer]:
    """Starts an empty server, and removes it and its files afterwards."""
    directory = programs()
    with tempfile.TemporaryDirectory(prefix="reference-") as data:
        options: dict[str, Any] = {"cwd": data, **_unprivileged_owner(data)}
        initdb = [f"{directory}/initdb", "--pgdata=.", "--username=postgres", "--auth=trust"]
        initdb += ["--encoding=UTF8", "--locale=C.UTF-8", "--no-sync"]
        subprocess.run(initdb, check=True, stdout=subprocess.DEVNULL, **options)
        port = free_port()
        command = [f"{directory}/postgres", "-D", data, "-p", str(port)]
        command += [f"--{name}={value}" for name, value in SETTINGS.items()]
        with subprocess.Popen(command, preexec_fn=die_with_parent, **options) as process:
            try:
                _wait_until_ready(process, directory, port)
                yield ReferenceServer(port)
            finally:
                # This signal asks for a shutdown that does not wait for clients.
                process.send_signal(signal.SIGQUIT)


def _unprivileged_owner(data: str) -> dict[str, Any]:
    """PostgreSQL refuses to run as root. Returns the `Popen` options that avoid it."""
    if os.geteuid() != 0:
        return {}
    user = pwd.getpwnam("nobody")
    os.chown(data, user.pw_uid, user.pw_gid)
    return {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}


def _reserve_ports() -> Iterator[int]:
    """Yields free ports from blocks that no other process uses while this one lives.

    Binding the UDP port with a block's first number reserves the block. The ports lie below those
    that the kernel gives to connections, even when SeaweedFS adds 10,000 for its gRPC ports.
    """
    blocks = range(15_000, 22_000, 20)
    with ExitStack() as reservations:
        for first in random.SystemRandom().sample(blocks, len(blocks)):
            if _binds(reservations.enter_context(socket.socket(type=socket.SOCK_DGRAM)), first):
                yield from filter(_is_free, range(first, first + blocks.step))
    raise RuntimeError("all test ports are in use")


def _binds(unbound: socket.socket, port: int) -> bool:
    try:
        unbound.bind(("127.0.0.1", port))
    except OSError:
        return False
    return True


def _is_free(port: int) -> bool:
    with socket.socket() as probe:
        return _binds(probe, port)


_PORTS = _reserve_ports()
_PORTS_LOCK = threading.Lock()


def free_port() -> int:
    """Returns a port that no other test takes, even while its server is down."""
    with _PORTS_LOCK:
        return next(_PORTS)


def _wait_until_ready(process: subprocess.Popen[Any], directory: Path, port: int) -> None:
    probe = [f"{directory}/pg_isready", "--quiet", "--host=127.0.0.1", f"--port={port}"]
    deadline = time.monotonic() + START_SECONDS_MAX
    while subprocess.run([*probe, "--username=postgres"]).returncode != 0:
        if process.poll() is not None or deadline < time.monotonic():
            raise RuntimeError("PostgreSQL did not start; its messages are above")
        time.sleep(0.05)
