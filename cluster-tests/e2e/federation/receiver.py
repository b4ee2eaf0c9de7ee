"""An endpoint for webhook sinks, on loopback."""

import json
import threading
import time
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Self


@dataclass
class Request:
    path: str
    headers: dict[str, str]
    body: bytes
    status: int
    received_at: float

    @property
    def id(self) -> str:
        return self.headers["webhook-id"]


class Receiver:
    """Records each request, and gives it the status and the headers in `response`."""

    def __init__(self) -> None:
        self.requests: list[Request] = []
        self.response: tuple[int, dict[str, str]] = (200, {})
        receiver = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                length = int(self.headers["content-length"])
                body = self.rfile.read(length)
                if len(body) < length:
                    return
                status, extra = receiver.response
                headers = {name.lower(): value for name, value in self.headers.items()}
                receiver.requests.append(
                    Request(self.path, headers, body, status, time.monotonic())
                )
                self.send_response(status)
                for name, value in {**extra, "Content-Length": "0"}.items():
                    self.send_header(name, value)
                self.end_headers()

            def log_message(self, *_: Any) -> None:
                pass

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.port = self.server.server_port
        self.url = f"http://127.0.0.1:{self.port}"

    def messages(self, sink: str) -> list[Any]:
        """Returns the accepted bodies of a sink, without those whose id has been seen before."""
        bodies: dict[str, bytes] = {}
        for request in list(self.requests):
            if request.status == 200:
                assert bodies.setdefault(request.id, request.body) == request.body
        messages = [json.loads(body) for body in bodies.values()]
        return [message for message in messages if message["sink"] == sink]

    def items(self, sink: str) -> list[Any]:
        return [item for message in self.messages(sink) for item in message["data"]]

    def __enter__(self) -> Self:
        threading.Thread(target=self.server.serve_forever, args=[0.05], daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.server.shutdown()
        self.server.server_close()
