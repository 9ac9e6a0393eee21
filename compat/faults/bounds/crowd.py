"""Consumers of every protocol that ask for all messages of one topic, and then read nothing or settle nothing."""

import resource
import select
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from faults.bounds import frames
from faults.bounds.frames import described, field

TOPIC = "crowd"
RULE = f"{TOPIC}/={TOPIC}"
MESSAGE_BYTES = 900_000
BUDGET_BYTES = 64 << 20
MEMORY_BYTES_MAX = 256_000_000
PORTS = {"kafka": 9092, "http": 9644, "rocketmq": 8081, "remoting": 9876, "mqtt": 1883, "amqp": 5672, "stomp": 61613, "nats": 4222}
# So many requests of one connection are open, where the client has to ask for each answer.
AHEAD = 8
# These kinds share the streams of a node, which refuses any beyond its limit.
STREAM_KINDS = {"http", "websocket"}
STREAMS_MAX = 256
# A request to the HTTP API, with its body.
Web = Callable[..., Any]


def follow(more: str, topic: str = TOPIC) -> bytes:
    """A request for a stream of HTTP, with more headers."""
    return f"GET /api/v1/topics/{topic}/follow?from=start HTTP/1.1\r\nhost: localhost\r\n{more}\r\n".encode()


def _receive_call(number: int, name: str, topic: str) -> bytes:
    request = field(1, field(2, name)) + field(2, field(1, field(2, topic))) + field(4, 32) + field(5, field(1, 600))
    return frames.grpc(2 * number + 1, "ReceiveMessage", name, request)


def _receive(name: str, topic: str) -> bytes:
    return frames.GRPC_OPEN + b"".join(_receive_call(it, name, topic) for it in range(AHEAD))


def _pull(name: str, topic: str) -> bytes:
    fields: dict[str, object] = {"topic": topic, "consumerGroup": name, "queueId": 0, "queueOffset": 0, "sysFlag": 6, "maxMsgNums": 32,
                                 "suspendTimeoutMillis": 20_000, "expressionType": "TAG", "subscription": "*", "subVersion": 1}
    return frames.remoting(11, fields) * AHEAD


def _attach(name: str, topic: str) -> bytes:
    link = described(0x12, name, 0, True, None, None, described(0x28, f"/queues/{topic}"), described(0x29))
    return frames.AMQP10_OPEN + frames.amqp10(link) + frames.amqp10(described(0x13, 0, 1 << 20, 0, 1 << 20, 0, 0, 1000))


# The port of each kind, and all that a consumer with some name sends to get a topic.
KINDS: dict[str, tuple[str, Callable[[str, str], bytes]]] = {
    "kafka": ("kafka", lambda _, topic: frames.kafka_fetch(topic, 0) * AHEAD),
    "http": ("http", lambda _, topic: follow("", topic)),
    "websocket": ("http", lambda _, topic: follow("connection: upgrade\r\nupgrade: websocket\r\nsec-websocket-version: 13\r\n"
                                                   "sec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==\r\n", topic)),
    "rocketmq": ("rocketmq", _receive),
    "remoting": ("remoting", _pull),
    "mqtt": ("mqtt", lambda name, topic: frames.mqtt_connect(name) + frames.mqtt_subscribe(f"{topic}/#")),
    "mqtt-share": ("mqtt", lambda name, topic: frames.mqtt_connect(name) + frames.mqtt_subscribe(f"$share/{name}/{topic}/#")),
    "amqp091": ("amqp", lambda _, topic: frames.AMQP_OPEN + b"".join(frames.amqp_consume(topic, str(it)) for it in range(AHEAD))),
    "amqp10": ("amqp", _attach),
    "stomp": ("stomp", lambda _, topic: frames.STOMP_OPEN + f"SUBSCRIBE\nid:1\nack:client\ndestination:/amq/queue/{topic}\n\n\0".encode()),
    "nats": ("nats", lambda _, topic: frames.NATS_OPEN + f"SUB {topic}.> 1\r\n".encode()),
}


def provide(web: Web, walser: Callable[..., object], topic: str = TOPIC) -> None:
    """Makes a topic a queue, and gives it subjects. The nodes need a rule like `RULE` too."""
    web("POST topics", {"name": topic, "partitions": 1})
    web("POST amqp/queues", {"vhost": "/", "name": topic})
    walser("service", "declare", f"{topic}.>", f"--topic={topic}")


def send(web: Web, count: int, size: int = MESSAGE_BYTES) -> None:
    """Stores messages."""
    together = min(MESSAGE_BYTES // (size + 100) or 1, count, 5_000)
    for _ in range(count // together):
        web(f"POST topics/{TOPIC}/records", {"records": [{"key": "key", "value": "x" * size}] * together})


class Crowd:
    """So many consumers of each kind, but they leave one stream for a healthy consumer of each of `STREAM_KINDS`."""

    def __init__(self, host: str, ports: dict[str, int], kinds: list[str], count: int) -> None:
        resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
        self.sockets: dict[socket.socket, str] = {}
        streams_left = STREAMS_MAX - len(STREAM_KINDS)
        for number in range(count):
            for kind in kinds:
                if kind in STREAM_KINDS:
                    if not streams_left:
                        continue
                    streams_left -= 1
                client = socket.socket()
                client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 << 10)
                client.connect((host, ports[KINDS[kind][0]]))
                client.sendall(KINDS[kind][1](f"{kind}-{number}", TOPIC))
                client.setblocking(False)
                self.sockets[client] = kind

    def unserved(self) -> set[str]:
        """The kinds of which no consumer has a message in its socket."""
        def has_message(client: socket.socket) -> bool:
            with suppress(OSError):
                return b"x" * 50 in client.recv(1 << 16, socket.MSG_PEEK)
            return False

        return set(self.sockets.values()) - {kind for client, kind in self.sockets.items() if has_message(client)}

    def serve_in_turn(self, seconds: float) -> set[str]:
        """Closes the consumers of each kind that has a message, which frees memory for the others. Returns the kinds that get none."""
        ends = time.monotonic() + seconds
        calls = AHEAD
        while (unserved := self.unserved()) and time.monotonic() < ends:
            for client in [it for it, kind in self.sockets.items() if kind not in unserved]:
                client.close()
                del self.sockets[client]

            # A long poll of RocketMQ ends after 20 seconds in line, and a real client then asks again.
            if poller := next((it for it, kind in self.sockets.items() if kind == "rocketmq"), None):
                poller.sendall(_receive_call(calls, "rocketmq-0", TOPIC))
                calls += 1
            time.sleep(1)
        return unserved

    def read(self) -> None:
        """Reads until nothing has come for a second."""
        waiting, by_number = select.poll(), {it.fileno(): it for it in self.sockets}
        for number in by_number:
            waiting.register(number, select.POLLIN)
        while ready := waiting.poll(1000):
            for number, events in ready:
                if events != select.POLLIN or not by_number[number].recv(1 << 20):
                    waiting.unregister(number)

    def close(self) -> None:
        """Ends all."""
        for client in self.sockets:
            client.close()
