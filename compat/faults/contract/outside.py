"""The readers of reminders and notices, which the broker calls: an actor's worker, and the receiver of a webhook.

Each makes a backlog while it is away, and then counts what arrives.
"""

import json
import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from uuid import uuid4

from faults.contract.machine import HOOK, HOOK_ADDRESS, Machine

NATS_PORT = 4222
SERVICE = "alarms.*"
# So many are due. One more is due in an hour, and must not count as waiting.
DUE = 3
HOUR_MS = 3_600_000


@contextmanager
def worker(node: Machine, answer: str, reminders: set[str]) -> Iterator[None]:
    """Answers each call with this header, and adds the name of each reminder to `reminders`."""
    def serve() -> None:
        with suppress(OSError):
            for words in map(bytes.split, lines):
                if words == [b"PING"]:
                    line.sendall(b"PONG\r\n")
                elif words[:1] == [b"HMSG"]:
                    headers = dict(it.split(": ", 1) for it in lines.read(int(words[-1])).decode().splitlines() if ": " in it)
                    reminders.update(filter(None, [headers.get("Walser-Reminder")]))
                    head = f"NATS/1.0\r\n{answer}\r\n\r\n".encode()
                    line.sendall(b"HPUB %s %d %d\r\n%s\r\n" % (words[3], len(head), len(head), head))

    with socket.create_connection((node.host, NATS_PORT)) as line, line.makefile("rb") as lines:
        line.sendall(f'CONNECT {{"verbose":false,"headers":true}}\r\nSUB {SERVICE} workers 1\r\nPING\r\n'.encode())
        while lines.readline() not in (b"PONG\r\n", b""):
            pass
        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield
        finally:
            line.shutdown(socket.SHUT_RDWR)
            thread.join()


class Reminders:
    """An actor sets reminders, and its worker leaves before they are due."""

    def __init__(self, node: Machine) -> None:
        self.node, self.got = node, set[str]()
        node.output("service", "declare", SERVICE, "--keyed", "--durable", "--timeout=3s")
        with worker(node, f"Walser-Remind: later {HOUR_MS}" + "".join(f", due{it} 1500" for it in range(DUE)), set()):
            node.output("service", "call", SERVICE.replace("*", "key"), "set")

    def come_back(self, cleanup: ExitStack) -> None:
        """A new worker answers the reminders, and cancels the one that is not due."""
        cleanup.enter_context(worker(self.node, "Walser-Remind: later -", self.got))


class Notices:
    """An application sends notices to a webhook, at whose address nothing listens."""

    def __init__(self, node: Machine) -> None:
        self.got, self.user, app = set[str](), uuid4().hex, f"notify/apps/{HOOK}"
        node.web(f"PUT {app}/templates/note", {"title": "Note", "kind": "long_term", "category": "education", "text": "{{body}}",
                                               "fields": [{"name": "body", "type": "text"}], "channels": [HOOK]})
        node.web(f"POST {app}/users/{self.user}/consents", {"accept": ["note"]})
        for delay_ms in [HOUR_MS] + [0] * DUE:
            node.web(f"POST {app}/messages", {"user": self.user, "template": "note", "data": {"body": "hello"}, "delay_ms": delay_ms})

    def come_back(self, cleanup: ExitStack) -> None:
        """The receiver listens."""
        got = self.got

        class Receiver(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                got.add(json.loads(self.rfile.read(int(self.headers["content-length"])))["data"]["id"])
                self.send_response(204)
                self.end_headers()

            def log_message(self, *_: object) -> None:
                pass

        server = cleanup.enter_context(ThreadingHTTPServer(HOOK_ADDRESS, Receiver))
        threading.Thread(target=server.serve_forever, args=(0.1,)).start()
        cleanup.callback(server.shutdown)
