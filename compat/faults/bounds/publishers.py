"""Publishers of every protocol that send one large message each, slowly and frame by frame."""

import random
import select
import socket
import struct
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from typing import NamedTuple

from faults.bounds import frames
from faults.bounds.crowd import MESSAGE_BYTES, PORTS, TOPIC
from faults.bounds.frames import described, field
from faults.crash import wire

# AMQP and STOMP take larger messages than the other protocols.
LARGE_BYTES = 6 << 20
FRAME_BYTES = 100_000
PAUSE_SECONDS_MAX = 0.04
CONFIRM = b"\0\x3c\0\x50"
# The status OK of RocketMQ's gRPC.
GRPC_OK = field(1, 20_000)


class Kind(NamedTuple):
    """`pieces` makes all that a publisher with some name sends. It pauses after each piece, and then reads `confirmation`."""

    port: str
    pieces: Callable[[str], list[bytes]]
    confirmation: bytes


def split(data: bytes) -> list[bytes]:
    """Into pieces of a frame's size."""
    return [data[at:at + FRAME_BYTES] for at in range(0, len(data), FRAME_BYTES)]


@cache
def _batch() -> bytes:
    return bytes(wire.batch([b"x" * MESSAGE_BYTES], int(time.time() * 1000)))


def _kafka(_: str) -> list[bytes]:
    partition = struct.pack(">ii", 1, 0) + frames.sized(_batch(), 4)
    return split(frames.kafka(0, 3, struct.pack(">hhii", -1, -1, 60_000, 1) + frames.sized(TOPIC, 2) + partition))


def _http(_: str) -> list[bytes]:
    body = f'{{"records": [{{"value": "{"x" * MESSAGE_BYTES}"}}]}}'
    head = f"POST /api/v1/topics/{TOPIC}/records HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\n"
    return split(f"{head}content-length: {len(body)}\r\n\r\n{body}".encode())


def _grpc(name: str) -> list[bytes]:
    message = field(1, field(2, TOPIC)) + field(3, field(3, name) + field(6, 1)) + field(4, b"x" * MESSAGE_BYTES)
    # The node's window for a stream, which takes the whole message, holds once the client has acknowledged its settings.
    return [frames.GRPC_OPEN, frames.http2(4, 1, 0, b""), *split(frames.grpc(1, "SendMessage", name, field(1, message)))]


def _remoting(name: str) -> list[bytes]:
    fields: dict[str, object] = {"producerGroup": name, "topic": TOPIC, "queueId": 0, "sysFlag": 0, "bornTimestamp": 1, "flag": 0}
    return split(frames.remoting(10, fields, b"x" * MESSAGE_BYTES))


def _mqtt(name: str) -> list[bytes]:
    return [frames.mqtt_connect(name), *split(frames.mqtt_publish(f"{TOPIC}/large", b"x" * MESSAGE_BYTES))]


def _amqp091(_: str) -> list[bytes]:
    start = (frames.AMQP_OPEN + frames.amqp_method((85, 10), b"\0")
             + frames.amqp_method((60, 40), bytes(3) + frames.sized(TOPIC, 1) + b"\0")
             + frames.amqp(2, struct.pack(">HHQH", 60, 0, LARGE_BYTES, 0)))
    return [start, *(frames.amqp(3, part) for part in split(b"x" * LARGE_BYTES))]


def _amqp10(name: str) -> list[bytes]:
    link = described(0x12, name, 0, False, None, None, described(0x28), described(0x29, f"/queues/{TOPIC}"), None, None, 0)
    parts = split(b"\0\x53\x75\xb0" + frames.sized(b"x" * LARGE_BYTES, 4))
    transfers = (described(0x14, 0, 0, b"\xa0\1t", 0, False, number < len(parts)) + part for number, part in enumerate(parts, 1))
    return [frames.AMQP10_OPEN + frames.amqp10(link), *map(frames.amqp10, transfers)]


def _stomp(_: str) -> list[bytes]:
    head = f"SEND\ndestination:/amq/queue/{TOPIC}\nreceipt:1\ncontent-length:{MESSAGE_BYTES}\n\n".encode()
    return [frames.STOMP_OPEN, *split(head + b"x" * MESSAGE_BYTES + b"\0")]


def _nats(name: str) -> list[bytes]:
    head = f"SUB reply.{name} 1\r\nPUB {TOPIC}.large reply.{name} {MESSAGE_BYTES}\r\n".encode()
    return [frames.NATS_OPEN, *split(head + b"x" * MESSAGE_BYTES + b"\r\n")]


KINDS = {
    "kafka": Kind("kafka", _kafka, frames.sized(TOPIC, 2) + struct.pack(">iih", 1, 0, 0)),
    "http": Kind("http", _http, b"HTTP/1.1 200"),
    "rocketmq": Kind("rocketmq", _grpc, GRPC_OK),
    "remoting": Kind("remoting", _remoting, b"queueOffset"),
    "mqtt": Kind("mqtt", _mqtt, b"\x40\2\0\1"),
    "amqp091": Kind("amqp", _amqp091, CONFIRM),
    "amqp10": Kind("amqp", _amqp10, b"\0\x53\x24"),
    "stomp": Kind("stomp", _stomp, b"RECEIPT"),
    "nats": Kind("nats", _nats, b"offset"),
}


def publish(host: str, kind: Kind, name: str, seconds: float) -> str:
    """Sends one message. Returns what went wrong, or nothing. The name is the seed of the pauses."""
    dice, received = random.Random(name), b""
    try:
        with socket.create_connection((host, PORTS[kind.port]), seconds) as connection:
            for piece in kind.pieces(name):
                connection.sendall(piece)
                time.sleep(dice.uniform(0, PAUSE_SECONDS_MAX))
            while kind.confirmation not in received:
                if not select.select([connection], [], [], seconds)[0] or not (more := connection.recv(1 << 16)):
                    return f"no confirmation, but {received[-150:]!r}"
                received += more
    except OSError as error:
        return repr(error)
    return ""


def publish_together(host: str, counts: dict[str, int], seconds: float) -> dict[str, str]:
    """Runs so many publishers of each kind at once. Returns one failure of each kind that had any."""
    names = [(kind, f"{kind}-{number}") for kind, count in counts.items() for number in range(count)]
    with ThreadPoolExecutor(len(names)) as pool:
        results = [(kind, pool.submit(publish, host, KINDS[kind], name, seconds)) for kind, name in names]
    return {kind: result.result() for kind, result in results if result.result()}
