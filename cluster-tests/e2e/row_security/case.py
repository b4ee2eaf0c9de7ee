"""A node that requires a login, for the tests of one class."""

import base64
import tempfile
import threading
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import alluvium_client
from federation import case
from federation.servers import Node

PASSWORD = "a long password"
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))
WAIT_SECONDS = 60


class Case(case.Case):
    flags: tuple[str, ...] = ()
    node: Node

    @classmethod
    def setUpClass(cls) -> None:
        secret = Path(cls.enterClassContext(tempfile.TemporaryDirectory())) / "password"
        secret.write_text(PASSWORD)
        flags = ["--auth=required", f"--admin-password-file={secret}", *cls.flags]
        cls.node = cls.enterClassContext(Node(*flags, user="admin", password=PASSWORD))

    def client(self, user: str) -> alluvium_client.Client:
        client = alluvium_client.Client(self.node.client, user=user, password=PASSWORD)
        return self.enterContext(client)

    def get(self, user: str, route: str) -> Any:
        login = base64.b64encode(f"{user}:{PASSWORD}".encode()).decode()
        headers = {"authorization": f"Basic {login}"}
        request = urllib.request.Request(f"http://{self.node.http}{route}", None, headers)
        return self.enterContext(OPENER.open(request, timeout=WAIT_SECONDS))

    def changes(self, name: str, **login: str) -> Iterator[tuple[Any, ...]]:
        """Subscribes over the PostgreSQL protocol, and returns the rows without their frontier."""
        session = self.enterContext(self.node.connect(**login))
        rows = session.cursor().stream(f"SUBSCRIBE TO {name} FROM SNAPSHOT")
        self.addCleanup(rows.close)

        def next_row() -> tuple[Any, ...] | None:
            timer = self.at_deadline(session.cancel)
            try:
                return next(rows, None)
            finally:
                timer.cancel()

        return (row[:-1] for row in iter(next_row, None))

    def at_deadline(self, interrupt: Callable[[], None]) -> threading.Timer:
        """Ends the wait for a message that never comes."""
        timer = threading.Timer(WAIT_SECONDS, interrupt)
        timer.start()
        self.addCleanup(timer.cancel)
        return timer
