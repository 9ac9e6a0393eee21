"""Brokers with RocketMQ ports, and the Kafka client and the command line that work on the same topics."""

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import confluent_kafka as kafka
from confluent_kafka import admin

from clients.rocketmq.apps import HERE, Process
from harness import brokers, lab
from harness.lab import expect

__all__ = ["PATIENCE_SECONDS", "Lab", "expect", "now_ms", "until"]
PATIENCE_SECONDS = int(os.environ.get("PATIENCE_SECONDS", "120"))
SETTINGS = {
    "num.partitions": "3",
    "offsets.topic.num.partitions": "3",
    "transaction.state.log.num.partitions": "1",
    "group.share.min.record.lock.duration.ms": "1000",
    "rocketmq.transaction.check.interval.ms": "1000",
    "rocketmq.trace.enable": "true",
}


def until[T](what: str, probe: Callable[[], T]) -> T:
    """Waits for a true result."""
    result: T = lab.until(what, probe, PATIENCE_SECONDS)
    return result


def now_ms() -> int:
    """The time since 1970."""
    return time.time_ns() // 10**6


class Lab(lab.Lab):
    """Nodes that listen for RocketMQ's clients."""

    def __init__(self, work: Path, size: int, cleanup: ExitStack) -> None:
        super().__init__(work, size, cleanup, ["rocketmq"])
        self.addresses = [f"127.0.0.1:{port}" for port in self.ports["rocketmq"]]
        self.endpoints = ";".join(self.addresses)
        self.kafka: dict[str, Any] = {"bootstrap.servers": self.brokers.bootstrap, "log_level": 0}
        for node in self.nodes:
            node.settings |= SETTINGS

    def spawn(self, name: str, arguments: list[str]) -> Process:
        """Starts a program."""
        process = Process(self.work / f"{name}.out", arguments)
        self.cleanup.callback(process.kill)
        return process

    def endpoints_for(self, client: str) -> str:
        """The addresses of all nodes, or that of a load balancer if the client cannot use a list."""
        if len(self.nodes) == 1 or client in ("python", "java"):
            return self.endpoints
        port, ports = brokers.free_port(), [address.split(":")[1] for address in self.addresses]
        self.spawn("balancer", [sys.executable, str(HERE / "balancer.py"), str(port), *ports])
        until("the load balancer", lambda: brokers.listening(port))
        return f"127.0.0.1:{port}"

    def crash(self) -> None:
        """Kills and restarts every node in turn."""
        for node in self.nodes:
            node.kill()
            node.start()
            self.brokers.settle()

    def walser(self, *arguments: str, stdin: str = "", server: str = "") -> list[Any]:
        """The JSON documents that a command prints. There are none if it fails. It asks `server`, or any node."""
        command = [str(brokers.Broker.binary), *arguments, f"--bootstrap-server={server or self.brokers.bootstrap}"]
        text = subprocess.run([*command, "--output=json"], input=stdin, capture_output=True, text=True, check=False,
                              env=os.environ | self.login, timeout=PATIENCE_SECONDS).stdout
        return [json.loads(it) for it in (text.splitlines() if text.startswith('{"') else [text]) if it]

    def create(self, topic: str, partitions: int = 3, settings: dict[str, str] | None = None) -> None:
        """Creates a topic as a Kafka user would."""
        client = admin.AdminClient(self.kafka)
        client.create_topics([admin.NewTopic(topic, partitions, config=settings or {})])[topic].result()

    def configure(self, group: str, settings: dict[str, str]) -> None:
        """Changes the settings of a group."""
        client, change = admin.AdminClient(self.kafka), admin.AlterConfigOpType.SET
        entries = [admin.ConfigEntry(name, value, incremental_operation=change) for name, value in settings.items()]
        resource = admin.ConfigResource(admin.ResourceType.GROUP, group, incremental_configs=entries)
        client.incremental_alter_configs([resource])[resource].result()

    def produce(self, topic: str, *values: str, codec: str = "zstd") -> None:
        """Writes with the Kafka client, with the tag, key and property that the applications use."""
        settings = {"compression.type": codec, "enable.idempotence": True, "partitioner": "murmur2_random"}
        producer, errors = kafka.Producer(self.kafka | settings), []
        for value in values:
            producer.produce(topic, value, "k", headers={"rocketmq.tag": "t", "p": "v"},
                             on_delivery=lambda error, _: errors.append(error))
        producer.flush(PATIENCE_SECONDS)
        expect("errors of the Kafka producer", errors, [None] * len(values))

    def consume(self, topic: str) -> list[Any]:
        """Reads a whole topic with the Kafka client."""
        consumer = kafka.Consumer(self.kafka | {"group.id": "reader", "enable.partition.eof": True,
                                                "enable.auto.commit": False, "fetch.wait.max.ms": 20})
        left, records = set(consumer.list_topics(topic, PATIENCE_SECONDS).topics[topic].partitions), []
        consumer.assign([kafka.TopicPartition(topic, number, kafka.OFFSET_BEGINNING) for number in left])
        while left:
            record = consumer.poll(PATIENCE_SECONDS)
            if record is None:
                raise RuntimeError(f"the Kafka consumer does not reach the end of {topic}")
            if record.error():
                left.discard(record.partition())
            else:
                records.append(record)
        consumer.close()
        return records

    def values(self, topic: str) -> list[str]:
        """The sorted values of a topic."""
        return sorted(record.value().decode() for record in self.consume(topic))
