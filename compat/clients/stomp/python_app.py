"""Scenarios for stomp.py in each version of STOMP."""

import sys
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[2]))

import stomp

from harness import scenarios
from harness.lab import expect, until
from harness.scenarios import PATIENCE_SECONDS, SILENCE_SECONDS, expect_some


class App(stomp.ConnectionListener):
    """A connection and what it has received."""

    def __init__(self, port: int, version: str, **options: Any) -> None:
        self.version = version
        self.messages: list[Any] = []
        self.receipts: list[str] = []
        self.errors: list[str] = []
        # By default, 1.2 names the server's address as the virtual host, which RabbitMQ refuses.
        options |= {"vhost": "/"} if version == "1.2" else {}
        kind = {"1.0": stomp.Connection10, "1.1": stomp.Connection, "1.2": stomp.Connection12}[version]
        self.connection = kind([("127.0.0.1", port)], **options)
        self.connection.set_listener("app", self)
        self.connection.connect("guest", "guest")
        self.wait("CONNECTED", self.connection.is_connected)

    def on_message(self, frame: Any) -> None:
        """Keeps a message."""
        self.messages.append(frame)

    def on_receipt(self, frame: Any) -> None:
        """Keeps a receipt."""
        self.receipts.append(frame.headers["receipt-id"])

    def on_error(self, frame: Any) -> None:
        """Keeps an error."""
        self.errors.append(f"{frame.headers.get('message')}: {frame.body}")

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        """Waits for a condition, or fails at the first error."""
        until(what, lambda: self.errors or condition(), PATIENCE_SECONDS)
        expect("errors", self.errors, [])

    def ask(self, method: str, *arguments: Any, **headers: Any) -> None:
        """Calls a method of the connection, and waits for the receipt."""
        receipt = str(len(self.receipts))
        getattr(self.connection, method)(*arguments, receipt=receipt, **headers)
        self.wait(f"the receipt for {method}", lambda: receipt in self.receipts)

    def answer(self, method: str, message: Any) -> None:
        """Calls `ack` or `nack` in the way of the version."""
        names = {"1.0": ["message-id"], "1.1": ["message-id", "subscription"], "1.2": ["ack"]}[self.version]
        self.ask(method, *(message.headers[it] for it in names))

    def only(self, *bodies: str) -> list[Any]:
        """Expects exactly these messages."""
        self.wait(f"the messages {bodies}", lambda: len(self.messages) >= len(bodies))
        time.sleep(SILENCE_SECONDS)
        found, self.messages = self.messages, []
        expect("messages", [it.body for it in found], list(bodies))
        return found

    def close(self) -> None:
        """Closes the socket."""
        with suppress(OSError):
            self.connection.transport.disconnect_socket()


class Scene(scenarios.Scene):
    """A scene with connections of stomp.py."""

    def __init__(self, version: str, title: str, cleanup: ExitStack) -> None:
        super().__init__(title.replace(".", ""), cleanup)
        self.version, self.queue, self.topic = version, f"/queue/{self.name}", f"/topic/{self.name}"

    def connect(self, **options: Any) -> App:
        """A new connection."""
        app = App(self.port(), self.version, **options)
        self.cleanup.callback(app.close)
        return app


def work_queue(scene: Scene) -> None:
    """A worker acknowledges one job and leaves, and another one gets the rest."""
    producer, worker = scene.connect(), scene.connect()
    for body in ("a", "ü", "c"):
        producer.ask("send", scene.queue, body, content_type="text/plain", persistent="true", job="7")
    worker.ask("subscribe", scene.queue, id="s", ack="client", headers={"prefetch-count": "1"})
    message = worker.only("a")[0]
    expect_some("MESSAGE", message.headers, {"job": "7", "content-type": "text/plain"})
    worker.answer("ack", message)
    message = worker.only("ü")[0]
    if scene.version != "1.0":
        worker.answer("nack", message)
        worker.only("ü")
    worker.close()
    time.sleep(SILENCE_SECONDS)
    producer.ask("subscribe", scene.queue, id="s")
    producer.only("ü", "c")


def transactions(scene: Scene) -> None:
    """A subscriber of a topic gets only what is committed."""
    writer, reader = scene.connect(), scene.connect()
    reader.ask("subscribe", f"{scene.topic}.*", id="s")
    for end in ("abort", "commit"):
        transaction = writer.connection.begin()
        writer.connection.send(f"{scene.topic}.a", end, transaction=transaction)
        writer.ask(end, transaction)
    reader.only("commit")


def request_reply(scene: Scene) -> None:
    """Request and reply over /temp-queue."""
    client, server = scene.connect(), scene.connect()
    server.ask("subscribe", scene.queue, id="s")
    client.ask("send", scene.queue, "request", headers={"reply-to": "/temp-queue/r"})
    server.ask("send", server.only("request")[0].headers["reply-to"], "reply")
    client.only("reply")


def heartbeats(scene: Scene) -> None:
    """Heartbeats keep an idle connection."""
    app = scene.connect(heartbeats=(1000, 1000), heart_beat_receive_scale=2.5)
    app.ask("subscribe", scene.queue, id="s")
    time.sleep(5)
    expect("whether it is connected", app.connection.is_connected(), True)
    app.ask("send", scene.queue, "m")
    app.only("m")


if __name__ == "__main__":
    scenarios.play({f"{check.__name__}-{version}": (check, partial(Scene, version))
                    for check in (work_queue, transactions, request_reply, heartbeats) for version in ("1.0", "1.1", "1.2")
                    if (check, version) != (heartbeats, "1.0")})
