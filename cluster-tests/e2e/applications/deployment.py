"""Three nodes, the servers that the applications need beside them, and the applications."""

import importlib
import tempfile
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Self

from alluvium_client import Client
from federation.servers import (
    PASSWORD,
    S3,
    STORE_KEY,
    Node,
    Postgres,
    allow,
    free_port,
    until,
    until_redundant,
)
from psycopg.conninfo import make_conninfo
from pyarrow.fs import LocalFileSystem, SubTreeFileSystem

from . import ROOT
from .site import Site

NAMES = ["retail", "fitness", "logs", "bus", "cost"]


class DirectoryStore:
    """A directory in the place of the object store. The nodes use it as their import directory."""

    def __init__(self, folder: Path) -> None:
        for path in ["tags", "bills/aws", "bills/azure"]:
            (folder / "lake" / path).mkdir(parents=True)
        self.files = SubTreeFileSystem(str(folder), LocalFileSystem())

    def server(self, name: str) -> str:
        return f"CREATE SERVER {name} FOREIGN DATA WRAPPER file OPTIONS (url 'lake')"


class Deployment(ExitStack):
    """Starts everything on entry, and removes it on exit."""

    def __init__(self, names: Iterable[str], *flags: str, on_s3: bool = False) -> None:
        super().__init__()
        self.on_s3 = on_s3
        self.names, self.flags = set(names), list(flags)

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            self.start(stack)
            self.push(stack.pop_all())
        return self

    def start(self, stack: ExitStack) -> None:
        self.sites = {name: stack.enter_context(Site(name, self)) for name in self.names}
        # A site receives the requests of its application's webhook.
        servers, environment = list(self.sites.values()), {}
        if self.names & {"retail", "cost"}:
            self.postgres = stack.enter_context(Postgres())
            servers.append(self.postgres)
        if self.on_s3:
            self.store = stack.enter_context(S3())
            servers.append(self.store)
            self.flags += ["--tier-url=s3://lake/tier"]
            environment = {
                "AWS_ENDPOINT_URL": self.store.endpoint,
                "AWS_ACCESS_KEY_ID": "test",
                "AWS_SECRET_ACCESS_KEY": STORE_KEY,
            }
        elif self.names & {"logs", "cost"}:
            files = stack.enter_context(tempfile.TemporaryDirectory(prefix="files-"))
            tier = stack.enter_context(tempfile.TemporaryDirectory(prefix="tier-"))
            self.store = DirectoryStore(Path(files))
            self.flags += [f"--import-dir={files}", f"--tier-url=file://{tier}"]
        self.flags += [allow(*servers)]
        self.nodes: list[Node] = []
        self.kafka = [f"127.0.0.1:{free_port()}" for _ in range(3)]
        for number, kafka in enumerate(self.kafka, 1):
            own = [f"--kafka-listen={kafka}"] if "bus" in self.names else []
            own += [f"--name=n{number}"]
            node = Node(*self.flags, *own, seed=next(iter(self.nodes), None))
            node.options["env"] = environment
            self.nodes.append(stack.enter_context(node))
        until_redundant(self.nodes)
        self.db = stack.enter_context(self.client())

    def client(self, first: Node | None = None) -> Client:
        """Returns a client of all nodes, which uses `first` for as long as that is up."""
        return Client([it.client for it in sorted(self.nodes, key=lambda it: it is not first)])

    def install(self, name: str, edit: Callable[[str], str] = str) -> Any:
        """Runs an application's SQL, and returns its client. `edit` can change the schema."""
        folder, module = ROOT / "examples" / name, f"examples.{name}.client"
        if (folder / "postgres.sql").exists():
            self.postgres.sql((folder / "postgres.sql").read_text())
            self.db.script(self.postgres.server("shop" if name == "retail" else "finance"))
            self.db.script((folder / "source.sql").read_text())
        pager = f"'{self.sites[name].url}v1/streams/logs.pager/events'"
        self.db.script(edit((folder / "schema.sql").read_text()).replace(":'pager'", pager))
        if (folder / "files.sql").exists():
            self.db.script(self.store.server("lake"))
            self.db.script((folder / "files.sql").read_text())
        client = importlib.import_module(module)
        match name:
            case "retail":
                return client.Shop(self.db, self.postgres_address())
            case "fitness":
                return client.Rides(self.db)
            case "logs":
                return client.Logs(self.db, [node.http for node in self.nodes])
            case "bus":
                return client.Bus(self.db, ",".join(self.kafka))
            case _:
                return client.Costs(self.db, self.postgres_address(), self.store.files)

    def postgres_address(self) -> str:
        login = {"user": "postgres", "password": PASSWORD}
        return make_conninfo(host="127.0.0.1", port=self.postgres.port, **login)

    def leader(self) -> Node:
        """Returns the node that leads the meta group, and so runs the sources."""

        def find() -> Node | bool:
            rows = self.db.query("SELECT client FROM system.nodes WHERE leads_meta").rows()
            return next((it for it in self.nodes if {"client": it.client} in rows), False)

        return until(find)

    def views(self, name: str) -> list[str]:
        """Returns an application's materialized views."""
        script = (ROOT / "examples" / name / "schema.sql").read_text()
        return [part.split()[0] for part in script.split("CREATE MATERIALIZED VIEW ")[1:]]

    def audit(self, view: str) -> set[str]:
        return {row["verdict"] for row in self.db.query(f"AUDIT VIEW {view}").rows()}


def rounds(name: str) -> Any:
    """Returns an application's workload: for each round, the rows for each method of its client."""
    return importlib.import_module(f"examples.{name}.generate").rounds()


def play(application: Any, actions: dict[str, list[Any]]) -> None:
    for method, rows in actions.items():
        getattr(application, method)(rows)
