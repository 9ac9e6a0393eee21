"""Queues, sessions and groups come and go. Afterwards the state topics have to be small again."""

import struct
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

from faults.bounds import crowd, frames
from faults.bounds.frames import sized
from faults.bounds.node import AllProtocolsNode, until

CLIENTS = 16
# Seconds in place of the defaults' minutes and days. The lag also says how often the cleaner sees a closed log.
SETTINGS: dict[str, object] = {"log.retention.check.interval.ms": 5_000, "log.cleaner.backoff.ms": 1_000,
                               "log.cleaner.delete.retention.ms": 60_000, "log.segment.delete.delay.ms": 0,
                               "log.cleaner.min.compaction.lag.ms": 10_000}
SHRINK_SECONDS_MAX = 300
# Each of 50 partitions may keep a trimmed segment of 64 KiB, and 16 KiB of records that are not worth a checkpoint.
TOPIC_BYTES_MAX = 50 * (80 << 10)


def queue(node: AllProtocolsNode, name: str) -> None:
    """A durable queue delivers one message, and is deleted."""
    with node.connect("amqp") as client:
        declare = frames.amqp_method((50, 10), bytes(2) + sized(name, 1) + b"\2" + bytes(4))
        client.sendall(frames.AMQP_OPEN + declare + frames.amqp_publish(name, b"payload") + frames.amqp_consume(name, "tag"))
        assert b"payload" in until(client, b"payload"), f"queue {name} delivers nothing"

        acknowledge = frames.amqp_method((60, 80), (1).to_bytes(8) + b"\0")
        client.sendall(acknowledge + frames.amqp_method((50, 40), bytes(2) + sized(name, 1) + b"\0"))
        deleted = struct.pack(">HH", 50, 41)
        assert deleted in until(client, deleted), f"queue {name} is not deleted"


def session(node: AllProtocolsNode, name: str) -> None:
    """A stored session of MQTT subscribes, and expires a second after its connection."""
    with node.connect("mqtt") as client:
        client.sendall(frames.mqtt_connect(name, b"\x11\0\0\0\1") + frames.mqtt_subscribe(f"devices/{name}"))
        subscribed = b"\x90\4\0\1\0\1"
        assert subscribed in until(client, subscribed), f"session {name} cannot subscribe"


def group(node: AllProtocolsNode, name: str) -> None:
    """A consumer group commits an offset, and is deleted."""
    offset = struct.pack(">i", 1) + sized(crowd.TOPIC, 2) + struct.pack(">iiqh", 1, 0, 0, 0)
    commit = frames.kafka(8, 2, sized(name, 2) + struct.pack(">ihq", -1, 0, -1) + offset)
    delete = frames.kafka(42, 0, struct.pack(">i", 1) + sized(name, 2))
    with node.connect("kafka") as client:
        for request in (commit, delete):
            client.sendall(request)
            answer = client.recv(1 << 16)
            assert answer.endswith(b"\0\0"), f"group {name} got {answer!r}"


def state_bytes(node: AllProtocolsNode) -> Counter[str]:
    """The size of the segments of each internal topic."""
    sizes: Counter[str] = Counter()
    for path in node.data.glob("__*-*/*.log"):
        with suppress(FileNotFoundError):
            sizes[path.parent.name.rpartition("-")[0]] += path.stat().st_size
    return sizes


def churn(node: AllProtocolsNode, live: Callable[[AllProtocolsNode, str], None], count: int) -> Counter[str]:
    """Returns the largest sizes meanwhile."""
    largest: Counter[str] = Counter()
    with ThreadPoolExecutor(CLIENTS) as pool:
        for number, _ in enumerate(pool.map(partial(live, node), (f"short-lived-{it}" for it in range(count))), 1):
            if number % 1_000 == 0:
                largest |= state_bytes(node)
    return largest


def check(count: int) -> str:
    """Raises AssertionError."""
    node = AllProtocolsNode("churn", SETTINGS)
    try:
        with node.connect("kafka") as client:
            # The search for a coordinator creates the topic of the groups.
            client.sendall(frames.kafka(10, 0, sized("first", 2)))
            client.recv(1 << 16)
        largest = churn(node, queue, count) | churn(node, session, count) | churn(node, group, count)

        deadline = time.monotonic() + SHRINK_SECONDS_MAX
        while max((left := state_bytes(node)).values()) > TOPIC_BYTES_MAX:
            assert time.monotonic() < deadline, f"the state topics stay at {dict(left)} bytes"
            time.sleep(1)
        sizes = (f"{topic} from {size / 1e6:.1f} to {left[topic] / 1e6:.1f} MB" for topic, size in largest.items())
        return f"{', '.join(sizes)}; memory {node.memory_bytes() / 1e6:.0f} MB"
    finally:
        node.kill()
