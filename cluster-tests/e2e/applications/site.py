"""The web server of an application in a checkout. `examples/README.md` lists its routes."""

import http.client
import json
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Self

import psycopg
from federation.servers import Node

from . import ROOT

TYPES = {".html": "text/html", ".css": "text/css", ".js": "text/javascript"}
POLICY = "default-src 'self'; img-src data:; frame-ancestors 'none'"
FORWARDED = ["content-type", "alluvium-producer", "alluvium-sequence", "sec-fetch-site"]


class Site(ThreadingHTTPServer):
    """Listens on loopback. `cluster` is a deployment, whose nodes may start later."""

    request_queue_size = 64

    def __init__(self, name: str, cluster: Any) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.cluster, self.folder = cluster, ROOT / "examples" / name
        self.port = self.server_port
        self.url = f"http://127.0.0.1:{self.port}/"
        self.files = {"/": ROOT / "examples/web/index.html", "/page.js": self.folder / "page.js"}
        for base, pattern in [(ROOT / "examples", "web/**/*.*"), (ROOT, "proto/*/dist/*.js")]:
            self.files |= {f"/{file.relative_to(base)}": file for file in base.glob(pattern)}
        self.killed: Node | None = None
        # A node ends with the thread that has started it, so that cannot be a request's thread.
        self.supervisor = ThreadPoolExecutor(1)

    def __enter__(self) -> Self:
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()
        self.supervisor.shutdown()

    def kill(self, node: Node) -> bool:
        """Returns false if a node is down already, because the cluster needs the other two."""

        def kill() -> bool:
            if self.killed:
                return False
            self.killed = node
            node.kill()
            return True

        return self.supervisor.submit(kill).result()

    def start(self, node: Node) -> None:
        def start() -> None:
            if node is self.killed:
                node.start()
                self.killed = None

        self.supervisor.submit(start).result()


class Handler(BaseHTTPRequestHandler):
    server: Site

    def handle(self) -> None:
        # The browser may leave, and a node may be killed, at any time.
        with suppress(OSError, http.client.HTTPException):
            super().handle()

    def respond(self) -> None:
        site, nodes = self.server, self.server.cluster.nodes
        origin = f"http://{self.headers['host']}"
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        if f"{origin}/" != site.url or self.headers.get("origin", origin) != origin:
            return self.reply(403, f"open {site.url}")

        match self.command, self.path.split("/")[1:]:
            case _, ["v1", *_]:
                self.forward(body)
            case "GET", ["demo", "nodes"]:
                listed = [{"http": node.http, "up": node is not site.killed} for node in nodes]
                self.reply(200, json.dumps(listed), "application/json")
            case "POST", ["demo", "nodes", "0" | "1" | "2" as index, "kill"]:
                is_killed = site.kill(nodes[int(index)])
                self.reply(*((200, "") if is_killed else (409, "start the killed node first")))
            case "POST", ["demo", "nodes", "0" | "1" | "2" as index, "start"]:
                site.start(nodes[int(index)])
                self.reply(200, "")
            case "POST", ["demo", "correction"]:
                self.correct(body)
            case "GET", _ if file := site.files.get(self.path):
                self.reply(200, file.read_text("utf-8"), TYPES.get(file.suffix, "text/plain"))
            case _:
                self.reply(404, "page not found")

    do_GET = do_POST = respond

    def forward(self, body: bytes) -> None:
        """Passes the request to the first node that accepts a connection."""
        headers = {name: self.headers[name] for name in FORWARDED if name in self.headers}
        for node in self.server.cluster.nodes:
            if node is self.server.killed:
                continue
            with closing(http.client.HTTPConnection(node.http)) as connection:
                try:
                    connection.connect()
                except OSError:
                    continue
                connection.request(self.command, self.path, body, headers)
                response = connection.getresponse()
                self.send_response(response.status)
                for name in ["content-type", "content-length", "cache-control"]:
                    if name in response.headers:
                        self.send_header(name, response.headers[name])
                self.end_headers()
                while chunk := response.read1():
                    self.wfile.write(chunk)
                return
        self.reply(502, "no node is up")

    def correct(self, body: bytes) -> None:
        """Runs the application's correction in PostgreSQL."""
        try:
            sql = (self.server.folder / "correction.sql").read_text()
            with self.server.cluster.postgres.connect() as connection:
                psycopg.RawCursor(connection).execute(sql, json.loads(body))
        except (OSError, TypeError, ValueError, psycopg.Error) as error:
            return self.reply(400, str(error))
        self.reply(200, "")

    def reply(self, status: int, text: str, kind: str = "text/plain") -> None:
        self.send_response(status)
        self.send_header("content-type", f"{kind}; charset=utf-8")
        self.send_header("content-security-policy", POLICY)
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, *_: Any) -> None:
        """Keeps requests out of the demo's output."""
