"""Scenes of NATS: subscriptions, queue groups, services and actors."""

import itertools
import socket
from collections.abc import Callable, Iterable

from faults.bounds import frames
from growth.node import Node, read_until
from growth.rows import LINEAR, Row, Scene, builds, command, command_listing, get, listing, overview, page
from growth.scenes import logs

PUBLISHES = 2000
LINES_PER_WRITE = 500


def client(node: Node) -> socket.socket:
    """A connection that has said who it is."""
    connection = node.connect("nats")
    connection.sendall(frames.NATS_OPEN)
    return connection


def send(connection: socket.socket, lines: Iterable[str]) -> None:
    """Sends operations, and waits until the node has handled them."""
    for batch in itertools.batched(lines, LINES_PER_WRITE):
        connection.sendall("".join(f"{it}\r\n" for it in (*batch, "PING")).encode())
        read_until(connection, b"PONG\r\n")


def subscribes(line_of: Callable[[int], str]) -> Row:
    """One connection holds all subscriptions."""
    def subscribe(node: Node, size: int) -> None:
        send(node.cleanup.enter_context(client(node)), (f"SUB {line_of(it)} {it}" for it in range(size)))

    return builds("NATS", "subscribe", "subscription", subscribe)


def publish_unmatched(node: Node, _size: int = 0) -> int:
    """Publishes messages that no subscription matches."""
    with client(node) as connection:
        send(connection, ["PUB other.subject 5\r\nhello"] * PUBLISHES)
    return PUBLISHES


def deliver_events(node: Node, _size: int) -> int:
    """Publishes stored events one by one, which one more queue group receives."""
    with client(node) as connection:
        send(connection, ["SUB device.new.state new 1"])
        for _ in range(20):
            connection.sendall(b"PUB device.new.state 5\r\nhello\r\n")
            read_until(connection, b"hello")
    return 20


def store_events(node: Node) -> None:
    """The subjects of the devices are stored in a topic."""
    logs.create_topic(node)
    node.command(f"service declare device.> --topic={logs.TOPIC}")


def call_actors(node: Node, keys: Iterable[object], worker: socket.socket) -> None:
    """Calls the actor of each key once, and answers as its worker."""
    with client(node) as caller, worker.makefile("rb") as calls:
        send(caller, ["SUB _INBOX.caller 1"])
        for batch in itertools.batched(keys, LINES_PER_WRITE):
            caller.sendall("".join(f"PUB counter.{key} _INBOX.caller 0\r\n\r\n" for key in batch).encode())
            replies: list[bytes] = []
            while len(replies) < len(batch):
                words = calls.readline().split()
                if not words:
                    raise ConnectionError("the worker's connection has ended")
                if words[0] in (b"MSG", b"HMSG"):
                    calls.read(int(words[-1]) + 2)
                    replies.append(b"PUB %s 4\r\ndone\r\n" % words[3])
            worker.sendall(b"".join(replies))
            read_until(caller, b"done", len(batch))


def activate_actors(node: Node, size: int) -> None:
    """One worker holds them all."""
    worker = node.cleanup.enter_context(client(node))
    send(worker, ["SUB counter.* workers 1"])
    call_actors(node, range(size), worker)


def declare_services(node: Node, size: int) -> None:
    """Each has a pattern of its own."""
    for number in range(size):
        node.web(f"PUT services/service-{number}.*", {"kind": "keyed"})


PUBLISH = Row("NATS", "publish what nobody has subscribed to", "message", publish_unmatched)

SCENES = [
    Scene("NATS subscriptions", 5000, subscribes(lambda it: f"device.{it}.*"), [PUBLISH, overview()], publish_unmatched),
    Scene("NATS queue groups", 5000, subscribes(lambda it: f"device.{it}.* group-{it}"), [PUBLISH, overview()], publish_unmatched),
    Scene("queue groups on stored events", 500, subscribes(lambda it: f"device.{it}.* group-{it}"), [
        # Each read of the log moves the position of every group.
        Row("NATS", "publish and receive one event", "message", deliver_events, LINEAR), overview(),
    ], store_events),
    Scene("services", 100, builds("HTTP", "declare", "service", declare_services), [
        PUBLISH, listing("services"), command_listing("service list"),
    ], publish_unmatched),
    Scene("actors", 5000, builds("NATS", "call", "actor", activate_actors), [
        get("services"), command("service list"),
        page("the busiest actors", "services/counter.*/actors?limit=20", ratio_max=LINEAR),
    ], lambda node: node.command("service declare counter.* --keyed")),
]
