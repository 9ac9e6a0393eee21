"""Scenes of queues: many of them, many bindings, and a long backlog that each protocol reads."""

import itertools
import socket
import struct
from collections.abc import Callable, Iterable

from faults.bounds import crowd, frames
from faults.bounds.frames import amqp_method, sized
from growth.node import Node, read_until
from growth.rows import LINEAR, Row, Scene, all_pages, builds, command, command_listing, get, listing, one, overview, page
from growth.scenes import logs

QUEUE = "queue-0"
QUEUES = "amqp/vhosts/%2F/queues"
PUBLISHES = 1000
METHODS_PER_WRITE = 200
DECLARE_OK, BIND_OK, CONSUME_OK = (struct.pack(">HH", *it) for it in ((50, 11), (50, 21), (60, 21)))
# The node confirms all publishes before it answers this.
CLOSE_CHANNEL, CLOSE_OK = amqp_method((20, 40), bytes(7)), struct.pack(">HHB", 20, 41, 0xce)
# Of the first messages of a backlog. A reader that has to ask for each response has `crowd.AHEAD` requests for 32 open.
FIRST_MESSAGES = 200


def channel(node: Node) -> socket.socket:
    """A connection of AMQP 0-9-1 with an open channel."""
    connection = node.connect("amqp")
    connection.sendall(frames.AMQP_OPEN)
    return connection


def call_all(node: Node, methods: Iterable[bytes], reply: bytes) -> None:
    """Sends the methods, and waits for the reply to each."""
    with channel(node) as connection:
        for batch in itertools.batched(methods, METHODS_PER_WRITE):
            connection.sendall(b"".join(batch))
            read_until(connection, reply, len(batch))


def declare(node: Node, queues: Iterable[str]) -> None:
    """Durable queues."""
    call_all(node, (amqp_method((50, 10), bytes(2) + sized(it, 1) + b"\2" + bytes(4)) for it in queues), DECLARE_OK)


def table(name: str, value: str) -> bytes:
    """A field table with one string."""
    return sized(sized(name, 1) + b"S" + sized(value, 4), 4)


def bind(exchange: str) -> Callable[[Node, int], None]:
    """Binds the queue with a routing key and a header for each device."""
    def binding(number: int) -> bytes:
        arguments = table("device", str(number)) if exchange == "amq.headers" else bytes(4)
        return amqp_method((50, 20), bytes(2) + sized(QUEUE, 1) + sized(exchange, 1) + sized(f"device.{number}.*", 1) + b"\0" + arguments)

    return lambda node, size: call_all(node, map(binding, range(size)), BIND_OK)


def publishes(exchange: str, key: str) -> Row:
    """Each message reaches one queue."""
    header = struct.pack(">HHQH", 60, 0, len(logs.VALUE), 0x2000) + table("device", "0")
    message = (amqp_method((60, 40), bytes(2) + sized(exchange, 1) + sized(key, 1) + b"\0") + frames.amqp(2, header)
               + frames.amqp(3, logs.VALUE.encode()))

    def work(node: Node, _size: int) -> int:
        with channel(node) as connection:
            connection.sendall(message * PUBLISHES + CLOSE_CHANNEL)
            read_until(connection, CLOSE_OK)
        return PUBLISHES

    return Row("AMQP 0-9-1", "publish", "message", work)


def prepare_backlog(node: Node) -> None:
    """A queue for each protocol that uses its messages up."""
    declare(node, [QUEUE, "for-amqp", "for-stomp"])


def fill_queues(node: Node, size: int) -> None:
    """Each of the queues gets so many messages."""
    for queue in (QUEUE, "for-amqp", "for-stomp"):
        logs.store(node, size, queue)


def drains(interface: str, port: str, request: bytes) -> Row:
    """A consumer without acknowledgements takes the whole backlog."""
    def work(node: Node, size: int) -> int:
        with node.connect(port) as connection:
            connection.sendall(request)
            read_until(connection, logs.MARKER.encode(), size)
        return size

    return Row(interface, "consume all", "message", work, runs_once=True)


def begins(interface: str, kind: str) -> Row:
    """A new consumer gets its first messages."""
    port, request_of = crowd.KINDS[kind]

    def take(node: Node) -> None:
        name = node.new_name()
        node.web(f"PATCH groups/{name}/settings", {"changes": {"share.auto.offset.reset": "earliest"}})
        with node.connect(port) as connection:
            connection.sendall(request_of(name, QUEUE) + frames.GRPC_WIDE_WINDOWS * (kind == "rocketmq"))
            read_until(connection, logs.MARKER.encode(), FIRST_MESSAGES)

    return one(interface, "a new consumer gets its first messages", take)._replace(unit="consumer")


def binding_scene(kind: str) -> Scene:
    """The bindings of one of the exchanges that every virtual host has."""
    return Scene(f"bindings of a {kind} exchange", 500, builds("AMQP 0-9-1", "queue.bind", "binding", bind(f"amq.{kind}")), [
        publishes(f"amq.{kind}", "device.0.state"), listing("amqp/vhosts/%2F/bindings"), command_listing("amqp bindings"),
    ], lambda node: declare(node, [QUEUE]))


SCENES = [
    Scene("AMQP queues", 300, builds("AMQP 0-9-1", "queue.declare", "queue",
                                     lambda node, size: declare(node, (f"queue-{it}" for it in range(size)))), [
        publishes("", QUEUE), get(f"{QUEUES}/{QUEUE}"), all_pages(QUEUES), listing("/metrics"),
        page("queues", "amqp/vhosts", f"{QUEUES}?limit=50"), overview(),
        command_listing("amqp queues"), command_listing("amqp consumers"), command("backlog", LINEAR),
    ], lambda node: declare(node, ["first"])),
    binding_scene("topic"),
    binding_scene("headers"),
    Scene("backlog of a queue", 10_000, builds("HTTP", "produce to three queues", "3 messages", fill_queues), [
        get(f"{QUEUES}/{QUEUE}"), command("backlog"),
        begins("RocketMQ gRPC", "rocketmq"), begins("RocketMQ Remoting", "remoting"),
        begins("AMQP 1.0", "amqp10")._replace(runs_once=True),
        drains("AMQP 0-9-1", "amqp", frames.AMQP_OPEN + amqp_method((60, 20), bytes(2) + sized("for-amqp", 1) + b"\0\2" + bytes(4))),
        drains("STOMP", "stomp", frames.STOMP_OPEN + b"SUBSCRIBE\nid:1\nack:auto\ndestination:/amq/queue/for-stomp\n\n\0"),
    ], prepare_backlog),
]
