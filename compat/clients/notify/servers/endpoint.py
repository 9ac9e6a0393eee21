"""An HTTP server that keeps its requests. The receiver of webhooks and the mock of WeChat build on it."""

import json
import threading
import time
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from clients.notify.servers.script import Reply, Script
from harness.ports import free_port


@dataclass(frozen=True)
class Request:
    """The names of the headers are in lower case. `arrived` is a time of the monotonic clock."""

    path: str
    headers: dict[str, str]
    body: bytes
    arrived: float

    @property
    def json(self) -> Any:
        """The body, or an empty object."""
        return json.loads(self.body or b"{}")


class Server(ThreadingHTTPServer):
    """Takes the bursts of connections that follow a failover."""

    request_queue_size = 256


class Endpoint:
    """Serves each connection on its own thread until `cleanup` ends."""

    def __init__(self, cleanup: ExitStack) -> None:
        self.script = Script()
        self.requests: list[Request] = []
        endpoint = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"
            disable_nagle_algorithm = True

            def handle(self) -> None:
                with suppress(OSError):
                    super().handle()

            def do_POST(self) -> None:
                endpoint._serve(self)

            do_GET = do_POST

            def log_message(self, *_: object) -> None:
                pass

        port = free_port()
        self.url = f"http://127.0.0.1:{port}"
        server = cleanup.enter_context(Server(("127.0.0.1", port), Handler))
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        cleanup.callback(server.shutdown)

    def respond(self, request: Request) -> tuple[Reply, object]:
        """The reply to a request, and its body."""
        raise NotImplementedError

    def _serve(self, handler: BaseHTTPRequestHandler) -> None:
        length = int(handler.headers.get("Content-Length", 0))
        body = handler.rfile.read(length)
        if len(body) < length:
            raise ConnectionError("the sender died within its request")
        request = Request(handler.path, {name.lower(): value for name, value in handler.headers.items()}, body, time.monotonic())
        self.requests.append(request)
        reply, answer = self.respond(request)
        reply.before()
        if reply.is_lost:
            handler.close_connection = True
            return
        content = b"" if reply.status == 204 else json.dumps(answer).encode()
        try:
            handler.send_response(reply.status)
            for name, value in ({"Content-Type": "application/json", "Content-Length": str(len(content))} | reply.headers).items():
                handler.send_header(name, value)
            handler.end_headers()
            handler.wfile.write(content)
        finally:
            reply.after()
