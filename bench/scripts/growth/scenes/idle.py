"""Scenes of consumers that wait for messages that never come, for each protocol."""

import math
import time
from collections.abc import Callable
from typing import NamedTuple

from faults.bounds import crowd, frames
from faults.bounds.frames import described
from growth import devices
from growth.node import Node, read_until
from growth.rows import Row, Scene, builds
from growth.scenes import amqp, mqtt

# Longer than the periods of the node's own timers, and shorter than a long poll.
IDLE_SECONDS = 10
# Only the large size has a goal.
USUAL_SIZE_SECONDS = 2
# No reply tells that a long poll has begun. The node is done with them once it is quiet for a step, or after all steps.
SETTLE_STEPS, SETTLE_STEP_SECONDS, QUIET_CPU_SECONDS = 10, 0.5, 0.01
# 2 % of a core.
IDLE_MICROS_MAX = 20_000
QUEUE = amqp.QUEUE


class Kind(NamedTuple):
    """`request` is all that a connection with some name sends for its consumers. `reply` comes once for each consumer, if at all."""

    interface: str
    port: str
    usual: int
    per_connection: int
    request: Callable[[str], bytes]
    reply: bytes = b""


def ten(request_of: Callable[[int], bytes]) -> bytes:
    """The requests of the consumers of one connection."""
    return b"".join(map(request_of, range(10)))


def amqp10_link(handle: int) -> bytes:
    """A receiver with credit."""
    attach = described(0x12, f"link-{handle}", handle, True, None, None, described(0x28, f"/queues/{QUEUE}"), described(0x29))
    return frames.amqp10(attach) + frames.amqp10(described(0x13, 0, 1 << 20, 0, 1 << 20, handle, 0, 10))


def stomp_subscription(number: int) -> bytes:
    """With a receipt."""
    return f"SUBSCRIBE\nid:{number}\nack:client\nreceipt:r\ndestination:/amq/queue/{QUEUE}\n\n\0".encode()


def scene(interface: str, usual: int, connect: Callable[[Node, int], None]) -> Scene:
    """The goal is a share of a core, whatever the ratio."""
    def connect_and_settle(node: Node, size: int) -> None:
        connect(node, size)
        for _ in range(SETTLE_STEPS):
            before = node.cpu_seconds()
            time.sleep(SETTLE_STEP_SECONDS)
            if node.cpu_seconds() - before < QUIET_CPU_SECONDS:
                break

    def wait(_node: Node, size: int) -> int:
        seconds = IDLE_SECONDS if size > usual else USUAL_SIZE_SECONDS
        time.sleep(seconds)
        return seconds

    idle = Row(interface, "wait", "second", wait, math.inf, IDLE_MICROS_MAX, runs_once=True)
    return Scene(f"idle consumers of {interface}", usual, builds(interface, "subscribe", "consumer", connect_and_settle), [idle],
                 lambda node: amqp.declare(node, [QUEUE]))


def scene_of(kind: Kind) -> Scene:
    """All consumers wait for one queue, or its topic."""
    def connect(node: Node, size: int) -> None:
        for _ in range(size // kind.per_connection):
            connection = node.hold(kind.port)
            connection.sendall(kind.request("workers"))
            if kind.reply:
                read_until(connection, kind.reply, kind.per_connection)

    return scene(kind.interface, kind.usual, connect)


def long_polls(interface: str, kind: str) -> Kind:
    """Each open request is a consumer."""
    port, request_of = crowd.KINDS[kind]
    return Kind(interface, port, 2000, crowd.AHEAD, lambda name: request_of(name, QUEUE))


KINDS = [
    # Each consumer needs a connection, and a node takes 16,384 by default.
    Kind("Kafka", "kafka", 700, 1, lambda _: frames.kafka_fetch(QUEUE, 0)),
    long_polls("RocketMQ gRPC", "rocketmq"),
    long_polls("RocketMQ Remoting", "remoting"),
    Kind("AMQP 0-9-1", "amqp", 2000, 10, lambda _: frames.AMQP_OPEN + ten(lambda it: frames.amqp_consume(QUEUE, str(it))), amqp.CONSUME_OK),
    Kind("AMQP 1.0", "amqp", 2000, 10, lambda _: frames.AMQP10_OPEN + ten(amqp10_link), b"link-"),
    Kind("STOMP", "stomp", 2000, 10, lambda _: frames.STOMP_OPEN + ten(stomp_subscription), b"RECEIPT"),
    Kind("NATS", "nats", 2000, 10, lambda _: frames.NATS_OPEN + ten(lambda it: b"SUB jobs.%d workers %d\r\nPING\r\n" % (it, it)), b"PONG"),
    # A node refuses more than 256 streams.
    Kind("HTTP", "http", 25, 1, lambda _: crowd.follow("", QUEUE), b"200 OK"),
]

SCENES = [
    *map(scene_of, KINDS),
    scene("MQTT", 2000, lambda node, size: mqtt.subscribe_all(node, size, devices.topic_of)),
    scene("MQTT shared subscriptions", 2000, lambda node, size: mqtt.subscribe_all(node, size, lambda it: mqtt.shared_filter(it % 10))),
]
