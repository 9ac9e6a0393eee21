"""What the checks do to the brokers besides consuming as a share group: topics, records, and Kafka's tools."""

import subprocess
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic

from harness import install
from clients.queues.workers import Worker

SECONDS_MAX = 180
TOOLS = "org.apache.kafka.tools.consumer."


def expect(what: str, found: object, wanted: object = True) -> None:
    """Fails the check unless both are equal."""
    if found != wanted:
        raise RuntimeError(f"{what}: expected {str(wanted)[:500]}, found {str(found)[:500]}")


def wait(what: str, holds: Callable[[], object]) -> None:
    """Waits until something is true."""
    until = time.monotonic() + SECONDS_MAX
    while not holds():
        expect(f"in time: {what}", time.monotonic() < until)
        time.sleep(0.2)


class Clients:
    """Running brokers: a `Broker` or a `Cluster` of the harness."""

    def __init__(self, brokers: Any, work: Path, cleanup: ExitStack) -> None:
        self.brokers, self.work, self.cleanup = brokers, work, cleanup
        self.settings = {"bootstrap.servers": brokers.bootstrap, "log_level": 0}
        self.admin = AdminClient(self.settings)
        self.producer = Producer({**self.settings, "enable.idempotence": True, "compression.type": "lz4",
                                  "batch.num.messages": 30})

    def create(self, topic: str, partitions: int, settings: dict[str, str]) -> None:
        """Creates a topic."""
        self.admin.create_topics([NewTopic(topic, partitions, config=settings)])[topic].result(SECONDS_MAX)

    def leader(self, topic: str) -> Any:
        """The node that leads partition 0."""
        known = self.admin.list_topics(timeout=SECONDS_MAX)
        port = known.brokers[known.topics[topic].partitions[0].leader].port
        return next(node for node in self.brokers.each() if node.port == port)

    def produce(self, topic: str, values: Iterable[str]) -> None:
        """Writes records. Each has its value as its key and in a header too."""
        for value in values:
            self.producer.produce(topic, value, value, headers={"own": value},
                                  on_delivery=lambda error, _: expect("the error of a record", error, None))
        expect("unsent records", self.producer.flush(SECONDS_MAX), 0)

    def read(self, topic: str) -> list[Any]:
        """All records of partition 0."""
        consumer = Consumer({**self.settings, "group.id": "reader", "enable.partition.eof": True,
                             "enable.auto.commit": False})
        consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
        records = []
        while (record := consumer.poll(SECONDS_MAX)) is not None:
            if (error := record.error()) is not None:
                expect(f"the end of {topic}", error.code(), KafkaError._PARTITION_EOF)
                break
            records.append(record)
        consumer.close()
        return records

    def worker(self, group: str, client: str, mode: str = "batch_optimized") -> Worker:
        """Starts a share consumer."""
        worker = Worker(self.work, self.brokers.bootstrap, group, client, mode)
        self.cleanup.callback(worker.kill)
        return worker

    def tool(self, main_class: str, arguments: str) -> str:
        """Runs one of Kafka's tools, and returns its output."""
        command = [*install.java(main_class, f"-XX:SharedArchiveFile={install.CLASS_ARCHIVE}"),
                   "--bootstrap-server", self.brokers.bootstrap, *arguments.split()]
        done = subprocess.run(command, capture_output=True, text=True, timeout=SECONDS_MAX, check=False)
        with (self.work / "tools.log").open("a") as log:
            log.write(f"$ {main_class} {arguments}\n{done.stdout}{done.stderr}")
        expect(f"the exit code of {main_class} {arguments}", done.returncode, 0)
        return done.stdout

    def configure(self, group: str, *settings: str) -> None:
        """Changes settings of a group, and lets it start at the beginning."""
        changes = ",".join(["share.auto.offset.reset=earliest", *settings])
        self.tool("org.apache.kafka.tools.ConfigCommand", f"--alter --group {group} --add-config {changes}")

    def share_groups(self, arguments: str) -> str:
        """Runs kafka-share-groups."""
        return self.tool(TOOLS + "group.ShareGroupCommand", f"--timeout 60000 {arguments}")

    def offsets(self, group: str) -> list[list[str]]:
        """The start offset and the lag of each partition."""
        rows = map(str.split, self.share_groups(f"--describe --group {group}").splitlines())
        return [row[3:] for row in rows if row[:1] == [group]]

    def console(self, group: str, count: int) -> list[str]:
        """Reads values with kafka-console-share-consumer."""
        return self.tool(TOOLS + "ConsoleShareConsumer", f"--group {group} --topic {group} --max-messages {count}").split()
