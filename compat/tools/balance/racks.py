"""Three nodes in three racks, and a producer for them."""

import os
from typing import Any

from harness import brokers
from harness.lab import Lab
from tools.admin.tools import output

MEGABYTE = 1_000_000


def start(lab: Lab) -> Any:
    """Starts each node in its own rack. Returns the nodes."""
    for number, node in enumerate(lab.nodes, 1):
        node.settings["broker.rack"] = f"rack-{number}"
    lab.start()
    return lab.brokers


def walser(nodes: Any, line: str) -> str:
    """Runs a verb of our own command line."""
    return output([str(brokers.Broker.binary), *line.split(), "-b", nodes.bootstrap])


def producer(nodes: Any) -> Any:
    """librdkafka's producer with acks=all."""
    from confluent_kafka import Producer
    return Producer({"bootstrap.servers": nodes.bootstrap, "acks": "all", "linger.ms": 0, "log_level": 0})


def fill(nodes: Any, topic: str, partitions: int, megabytes: int) -> None:
    """Writes the same amount to each partition."""
    writer, value = producer(nodes), os.urandom(MEGABYTE // 20)
    for number in range(megabytes * 20):
        writer.produce(topic, value, partition=number % partitions)
        if number % 1000 == 0:
            writer.flush()
    writer.flush()
