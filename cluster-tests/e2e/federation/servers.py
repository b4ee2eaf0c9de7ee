"""PostgreSQL, SeaweedFS, Azurite and nodes, as processes that a test can kill and start again."""

import base64
import email.utils
import hashlib
import hmac
import json
import os
import pwd
import signal
import socket
import subprocess
import tempfile
import time
import unittest
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Self

import psycopg
from clients.reference_server import die_with_parent, free_port, programs
from pyarrow.fs import S3FileSystem

from .receiver import Receiver

CACHE = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache")) / "alluvium"
PASSWORD = "it's-a-\\-password"
STORE_KEY = base64.b64encode(b"a key that the test has made up").decode()

#: The shortest and the longest pause between two attempts of a wait, in seconds.
PAUSE_MIN, PAUSE_MAX = 0.05, 0.5


def attempts(seconds: float) -> Iterator[None]:
    """Yields at once, and then after each pause until the time is up.

    The pauses grow with the wait, so that a long wait leaves the processor to other tests.
    """
    started = time.monotonic()
    while time.monotonic() - started < seconds:
        yield
        time.sleep(min(max(PAUSE_MIN, (time.monotonic() - started) / 8), PAUSE_MAX))


def once_available(request: Callable[[], Any], seconds: float = 60) -> Any:
    """Repeats a request while it fails, as it may after a kill. Returns its first result."""
    for _ in attempts(seconds):
        with suppress(OSError, psycopg.Error):
            return request()
    return request()


def until(probe: Callable[[], Any], seconds: float = 60) -> Any:
    """Waits for background work: calls `probe` until it neither fails nor returns false.

    This accepts wrong results meanwhile, so it is not for reading what was acknowledged.
    """
    for _ in attempts(seconds):
        with suppress(AssertionError, OSError, psycopg.Error):
            if (outcome := probe()) is not False:
                return outcome
    outcome = probe()
    assert outcome is not False, f"not within {seconds} s"
    return outcome


def installed(name: str, folder: Path, pattern: str) -> Path:
    """Returns the program of a server. If it is missing, skips the test that needs it."""
    program = max(folder.glob(pattern), default=None)
    if program is None:
        raise unittest.SkipTest(f"{name} is missing; see `cargo xtask setup`")
    return program


class Process:
    """A server with a directory of its own."""

    def __init__(self) -> None:
        self.temporary = tempfile.TemporaryDirectory(prefix="federation-")
        self.folder, self.port = Path(self.temporary.name), free_port()
        self.options: dict[str, Any] = {"cwd": self.folder}
        self.process: subprocess.Popen[bytes] | None = None

    def command(self) -> list[str]:
        raise NotImplementedError

    def probe(self) -> Any:
        socket.create_connection(("127.0.0.1", self.port)).close()

    def start(self) -> None:
        self.launch()
        self.await_start()

    def launch(self) -> None:
        with open(self.folder / "output", "ab") as output:
            self.process = subprocess.Popen(
                self.command(),
                stdout=output,
                stderr=output,
                preexec_fn=die_with_parent,
                **self.options,
            )

    def await_start(self) -> None:
        process = self.process
        assert process is not None
        try:
            until(lambda: process.poll() is not None or self.probe())
            assert process.poll() is None
        except Exception as error:
            raise RuntimeError(self.output()[-3000:]) from error

    def kill(self, number: int = signal.SIGKILL) -> None:
        if self.process is not None:
            self.process.send_signal(number)
            self.process.wait()

    @contextmanager
    def frozen(self) -> Iterator[None]:
        """Makes the server accept connections and answer nothing."""
        assert self.process is not None
        self.process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.process.send_signal(signal.SIGCONT)

    def output(self) -> str:
        return (self.folder / "output").read_text(errors="replace")

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        self.temporary.cleanup()


class Database(Process):
    """A server that speaks PostgreSQL's protocol."""

    login: dict[str, Any] = {}

    def connect(self, **login: Any) -> Any:
        login = {**self.login, **login}
        return psycopg.connect(host="127.0.0.1", port=self.port, autocommit=True, **login)

    def sql(self, text: str, **login: Any) -> list[Any]:
        """Runs statements, and returns the rows of the first."""
        with self.connect(**login) as session:
            cursor = session.execute(text)
            return list(cursor.fetchall()) if cursor.description else []

    def noticed(self, text: str, **login: Any) -> tuple[list[Any], str]:
        """Runs a statement, and returns its rows and its notices, one in each line."""
        notices: list[str] = []
        with self.connect(**login) as session:
            session.add_notice_handler(lambda notice: notices.append(notice.message_primary))
            cursor = session.execute(text)
            return list(cursor.fetchall()) if cursor.description else [], "\n".join(notices)

    def error(self, text: str, **login: Any) -> str:
        """Runs a statement that must fail, and returns its message."""
        try:
            rows = self.sql(text, **login)
        except psycopg.Error as error:
            return str(error)
        raise AssertionError(f"{text} returned {rows}")

    def probe(self) -> Any:
        return self.sql("SELECT 1")


class Postgres(Database):
    """PostgreSQL with passwords, logical replication, and styles that are not the defaults."""

    login = {"user": "postgres", "password": PASSWORD, "options": "-c DateStyle=ISO"}

    def __init__(self, **settings: str) -> None:
        if not os.environ.get("POSTGRES_BIN_DIR"):
            installed("PostgreSQL", Path("/usr/lib/postgresql"), "*/bin/initdb")
        super().__init__()
        self.settings = {
            "listen_addresses": "127.0.0.1",
            "unix_socket_directories": "",
            "wal_level": "logical",
            "max_replication_slots": "40",
            "max_wal_senders": "40",
            "DateStyle": "German",
            "TimeZone": "Asia/Kolkata",
            "fsync": "off",
            **settings,
        }
        # PostgreSQL refuses to run as root.
        if os.geteuid() == 0:
            user = pwd.getpwnam("nobody")
            os.chown(self.folder, user.pw_uid, user.pw_gid)
            self.options.update(user=user.pw_uid, group=user.pw_gid, extra_groups=[])
        (self.folder / "password").write_text(PASSWORD)
        initdb = [f"{programs()}/initdb", "data", "--username=postgres", "--pwfile=password"]
        initdb += ["--auth=scram-sha-256", "--encoding=UTF8", "--locale=C.UTF-8", "--no-sync"]
        subprocess.run(initdb, check=True, stdout=subprocess.DEVNULL, **self.options)

    def command(self) -> list[str]:
        settings = [f"--{name}={value}" for name, value in self.settings.items()]
        return [f"{programs()}/postgres", "-D", "data", "-p", str(self.port), *settings]

    def kill(self, number: int = signal.SIGQUIT) -> None:
        """Ends all its processes at once, so that the next start recovers from a crash."""
        super().kill(number)

    def base_backup(self, directory: str) -> None:
        command = [f"{programs()}/pg_basebackup", "--host=127.0.0.1", f"--port={self.port}"]
        command += ["--username=postgres", "--checkpoint=fast", "--no-sync", "-D", directory]
        subprocess.run(command, env={"PGPASSWORD": PASSWORD}, check=True, **self.options)

    def pgbench(self, *words: str) -> subprocess.Popen[bytes]:
        address = ["--host=127.0.0.1", f"--port={self.port}", "--username=postgres"]
        return subprocess.Popen(
            [f"{programs()}/pgbench", *address, *words, "postgres"],
            env={**os.environ, "PGPASSWORD": PASSWORD},
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
        )

    def server(self, name: str, more: str = "", database: str = "postgres") -> str:
        """Returns the statements that make it known to a node."""
        password = PASSWORD.replace("'", "''")
        return f"""CREATE SECRET {name} AS '{password}';
            CREATE SERVER {name} FOREIGN DATA WRAPPER postgres OPTIONS (host '127.0.0.1',
                port '{self.port}', dbname '{database}', user 'postgres',
                password SECRET {name} {more})"""


class S3(Process):
    """SeaweedFS with the bucket `lake`."""

    def __init__(self) -> None:
        self.program = installed("SeaweedFS", CACHE, "tools/seaweedfs-*/bin/weed")
        super().__init__()
        self.endpoint = f"http://127.0.0.1:{self.port}"
        key = {"accessKey": "test", "secretKey": STORE_KEY}
        actions = ["Admin", "Read", "Write", "List"]
        identity = {"name": "test", "credentials": [key], "actions": actions}
        (self.folder / "s3.json").write_text(json.dumps({"identities": [identity]}))
        self.ports = [f"-{part}.port={free_port()}" for part in ["master", "volume", "filer"]]
        self.files = S3FileSystem(
            access_key="test",
            secret_key=STORE_KEY,
            region="us-east-1",
            endpoint_override=self.endpoint,
            allow_bucket_creation=True,
        )

    def command(self) -> list[str]:
        words = [str(self.program), "server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1"]
        words += self.ports
        words += ["-master.telemetry=false", "-master.volumeSizeLimitMB=256", "-volume.max=40"]
        return [*words, "-s3", "-s3.config=s3.json", f"-s3.port={self.port}", "-s3.port.iceberg=0"]

    def probe(self) -> Any:
        super().probe()
        self.files.create_dir("lake")
        self.put("ready", b"1")

    def put(self, path: str, content: bytes) -> None:
        with self.files.open_output_stream(f"lake/{path}", compression=None) as file:
            file.write(content)

    def server(self, name: str) -> str:
        return f"""CREATE SECRET {name} AS '{STORE_KEY}';
            CREATE SERVER {name} FOREIGN DATA WRAPPER s3 OPTIONS (url 's3://lake',
                endpoint '{self.endpoint}', access_key_id 'test',
                secret_access_key SECRET {name})"""


class Azurite(Process):
    """Microsoft's emulator of Blob Storage with the container `lake`."""

    def __init__(self) -> None:
        self.program = installed("Azurite", CACHE, "azurite/node_modules/.bin/azurite-blob")
        super().__init__()
        self.endpoint = f"http://127.0.0.1:{self.port}/test"
        self.options["env"] = {**os.environ, "AZURITE_ACCOUNTS": f"test:{STORE_KEY}"}

    def command(self) -> list[str]:
        words = [str(self.program), "--blobHost=127.0.0.1", f"--blobPort={self.port}"]
        return [*words, "--disableTelemetry", "--skipApiVersionCheck", "--silent"]

    def probe(self) -> Any:
        headers = {"x-ms-date": email.utils.formatdate(usegmt=True), "x-ms-version": "2023-11-03"}
        lines = ["PUT", *[""] * 11, *(f"{name}:{value}" for name, value in headers.items())]
        signed = "\n".join([*lines, "/test/test/lake", "restype:container"]).encode()
        signature = hmac.digest(base64.b64decode(STORE_KEY), signed, hashlib.sha256)
        headers["Authorization"] = f"SharedKey test:{base64.b64encode(signature).decode()}"
        url = f"{self.endpoint}/lake?restype=container"
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        opener.open(urllib.request.Request(url, headers=headers, method="PUT")).close()

    def server(self, name: str) -> str:
        return f"""CREATE SECRET {name} AS '{STORE_KEY}';
            CREATE SERVER {name} FOREIGN DATA WRAPPER azure OPTIONS (url 'az://lake',
                endpoint '{self.endpoint}', account 'test', access_key SECRET {name})"""


class Node(Database):
    """A node that keeps its addresses when it is started again."""

    def __init__(
        self, *flags: str, seed: "Node | None" = None, binary: str | Path = "", **login: Any
    ) -> None:
        super().__init__()
        self.binary = os.path.abspath(binary or os.environ["ALLUVIUM_BIN"])
        self.client, self.peer, self.http = (f"127.0.0.1:{free_port()}" for _ in range(3))
        self.flags = [*flags, *([f"--seeds={seed.peer}"] if seed else [])]
        self.login, self.options["env"] = login, {}

    def command(self) -> list[str]:
        words = [self.binary, "start", "--data-dir=data", f"--listen={self.client}"]
        words += [f"--peer-listen={self.peer}", f"--http-listen={self.http}"]
        return [*words, f"--pg-listen=127.0.0.1:{self.port}", *self.flags]

    def run(self, *words: str, online: bool = True) -> str:
        """Runs a command of the CLI, and returns its output."""
        environment = {"ALLUVIUM_ADDR": self.client} if online else {}
        command = [self.binary, *words]
        done = subprocess.run(command, cwd=self.folder, env=environment, capture_output=True)
        assert done.returncode == 0, done.stderr.decode()
        return done.stdout.decode()

    def get(self, route: str) -> str:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"http://{self.http}{route}") as response:
            return str(response.read().decode())

    def metrics(self) -> str:
        return self.get("/metrics")

    def status(self, kind: str, name: str) -> tuple[str, str]:
        """Returns the state and the last error of a source or sink."""
        query = f"SELECT state, coalesce(last_error, '') FROM system.{kind}s WHERE name = '{name}'"
        [(state, error)] = self.sql(query)
        return state, error


def until_redundant(nodes: list[Node]) -> None:
    """Waits until a new cluster can lose any node: one that has just joined does not vote yet."""
    settled = "SELECT count(*), (SELECT count(*) FROM system.moves) FROM system.nodes"
    until(lambda: nodes[0].sql(settled) == [(len(nodes), 0)])
    until(lambda: [node.get("/restart-risk") for node in nodes])


def allow(*servers: Process | Receiver) -> str:
    """Returns the flag that lets a node connect to exactly these servers."""
    return "--connect-allow=" + ",".join(f"127.0.0.1:{server.port}" for server in servers)
