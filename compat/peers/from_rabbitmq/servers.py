"""Walser and RabbitMQ behind one interface, so that a program cannot tell which of them it uses."""

import base64
import json
import ssl
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path
from typing import Any

import pika
from pika.exceptions import AMQPConnectionError, AMQPError, ChannelClosedByBroker, NackError

from harness import brokers, lab, rabbitmq
from harness.lab import PASSWORD, PATIENCE_SECONDS, expect, until

Login = tuple[str, str]
GUEST = ("guest", "guest")
ADMIN = ("admin", PASSWORD)


@dataclass
class Answer:
    """An answer of the management API."""

    status: int
    body: Any
    location: str


@dataclass
class Server:
    """The ports of one node. `login` is an administrator."""

    amqp: int
    management: int
    cleanup: ExitStack
    login: Login = GUEST
    tls: ssl.SSLContext | None = None

    def channel(self, login: Login | None = None, vhost: str = "/", confirms: bool = True) -> Any:
        """A channel on a new connection."""
        connection = pika.BlockingConnection(pika.ConnectionParameters(
            "127.0.0.1", self.amqp, vhost, pika.PlainCredentials(*login or self.login), heartbeat=0,
            ssl_options=self.tls and pika.SSLOptions(self.tls, "127.0.0.1"), client_properties={"connection_name": "shop"}))
        self.cleanup.callback(close, connection)
        channel = connection.channel()
        if confirms:
            channel.confirm_delivery()
        return channel

    def ask(self, request: str, body: object = None, login: Login | None = None) -> Answer:
        """Sends a request such as `GET queues`."""
        method, path = request.split()
        secret = base64.b64encode(":".join(login or self.login).encode()).decode()
        line = (HTTPSConnection("127.0.0.1", self.management, timeout=PATIENCE_SECONDS, context=self.tls) if self.tls
                else HTTPConnection("127.0.0.1", self.management, timeout=PATIENCE_SECONDS))
        with closing(line):
            line.request(method, f"/api/{path}", None if body is None else json.dumps(body),
                         {"Authorization": f"Basic {secret}", "Content-Type": "application/json"})
            answer = line.getresponse()
            return Answer(answer.status, json.loads(answer.read() or "null"), answer.getheader("location", ""))

    def api(self, request: str, body: object = None) -> Any:
        """The body of an answer. The request has to succeed."""
        answer = self.ask(request, body)
        expect(request, answer.status < 300 or answer, True)
        return answer.body

    def attempt(self, action: Callable[[Any], object], login: Login | None = None, vhost: str = "/") -> str:
        """Runs an action on a new channel. Returns `ok`, or how it was refused."""
        try:
            channel = self.channel(login, vhost)
        except AMQPConnectionError as error:
            return next((f"login {code}" for code in (403, 530) if f"({code})" in repr(error)), repr(error))
        try:
            action(channel)
        except ChannelClosedByBroker as error:
            return str(error.reply_code)
        finally:
            close(channel.connection)
        return "ok"


class Lab(lab.Lab):
    """Commands use any node, and clients the last one."""

    def __init__(self, work: Path, size: int, cleanup: ExitStack) -> None:
        super().__init__(work, size, cleanup, ["amqp", "amqp.management", "mqtt", "stomp"])

    def server(self, node: int = -1) -> Server:
        """A node that was started."""
        server = Server(self.ports["amqp"][node], self.ports["amqp.management"][node], self.cleanup)
        if self.login:
            server.login, server.tls = ADMIN, ssl.create_default_context(cafile=self.login["WALSER_CA"])
        return server

    def open(self, is_secured: bool = False) -> Server:
        """Starts the nodes."""
        if is_secured:
            self.start_secured()
        else:
            self.start()
        return self.server()

    def rabbitmq(self, name: str = "rabbitmq") -> Server:
        """Starts a real RabbitMQ, whose only user is `guest`."""
        node = rabbitmq.start(self.work / name, self.cleanup, ["amqp", "management"], "collect_statistics_interval = 500")
        return Server(node.ports["amqp"], node.ports["management"], self.cleanup)

    def restart(self) -> None:
        """Kills and starts each node in turn, so every leader is lost once."""
        for node in self.nodes:
            node.kill()
            node.start()
            self.brokers.settle()
        until("the ports", lambda: all(map(brokers.listening, self.all_ports)))

    def save(self, definitions: object) -> str:
        """Writes a definitions file, and returns its path."""
        file = self.work / "definitions.json"
        file.write_text(json.dumps(definitions))
        return str(file)


def close(connection: Any) -> None:
    """Closes a connection that the broker may have closed."""
    with suppress(AMQPError):
        connection.close()


def send(channel: Any, exchange: str, key: str, text: str, /, **headers: object) -> bool:
    """Publishes a persistent message. Returns whether the broker took it."""
    try:
        channel.basic_publish(exchange, key, text, pika.BasicProperties(delivery_mode=2, headers=headers or None))
    except NackError:
        return False
    return True


def take(channel: Any, queue: str, auto_ack: bool = True) -> tuple[Any, Any, str]:
    """Waits for a message, and returns its method, its headers and its text."""
    method, properties, body = until(f"a message of {queue}", lambda: (it := channel.basic_get(queue, auto_ack))[0] and it)
    return method, properties.headers or {}, body.decode()


def drain(channel: Any, queue: str) -> list[str]:
    """Takes all messages that are ready."""
    return [body.decode() for body in iter(lambda: channel.basic_get(queue, True)[2], None)]


def depth(channel: Any, queue: str) -> int:
    """How many messages are ready."""
    return int(channel.queue_declare(queue, passive=True).method.message_count)


def settles(what: str, probe: Callable[[], object], wanted: object) -> None:
    """Waits for a value, and names the last one if it does not come."""
    with suppress(RuntimeError):
        until(what, lambda: probe() == wanted, PATIENCE_SECONDS / 2)
        return
    expect(what, probe(), wanted)


def compare(found: dict[str, Any], wanted: dict[str, Any]) -> None:
    """Fails with all differences between two tables of outcomes."""
    differences = [f"\n  {name}: expected {wanted.get(name)!s:.600}, found {found.get(name)!s:.600}"
                   for name in wanted | found if found.get(name) != wanted.get(name)]
    if differences:
        raise RuntimeError(f"{len(differences)} of {len(wanted)} outcomes differ:{''.join(differences)}")
