"""What the checks share: an old cluster, a new one that mirrors it, and Kafka clients for both."""

import logging
import shutil
import struct
import subprocess
import time
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import confluent_kafka as kafka
from confluent_kafka.admin import AdminClient

from harness import brokers, install
from harness.lab import PATIENCE_SECONDS, Lab, expect, until

QUIET = logging.getLogger("clients")
QUIET.disabled = True
NO_COORDINATOR = (kafka.KafkaError.NOT_COORDINATOR, kafka.KafkaError.COORDINATOR_LOAD_IN_PROGRESS, kafka.KafkaError.COORDINATOR_NOT_AVAILABLE)


class Kafkas:
    """A cluster of Apache Kafka, in which each node is a controller too."""

    def __init__(self, work: Path, size: int) -> None:
        install.kafka()
        self.nodes: list[Any] = [brokers.KafkaBroker(work / f"kafka-{it}") for it in range(size)]
        voters = ",".join(f"{number}@127.0.0.1:{it.controller_port}" for number, it in enumerate(self.nodes, 1))
        # A short session speeds up elections. A single node has none, and must outlast a stall.
        session_ms = 4_000 if size > 1 else 9_000
        for number, node in enumerate(self.nodes, 1):
            factors = ("default", "offsets.topic", "transaction.state.log")
            node.settings |= {"node.id": number, "controller.quorum.voters": voters, "controller.quorum.bootstrap.servers": "",
                              "transaction.state.log.num.partitions": 3, "broker.session.timeout.ms": session_ms,
                              "broker.heartbeat.interval.ms": 500} | {f"{it}.replication.factor": size for it in factors}
        self.bootstrap = ",".join(it.bootstrap for it in self.nodes)

    def start(self) -> None:
        """The nodes need each other."""
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda it: it.start(), self.nodes))

    def stop(self) -> None:
        """One after the other."""
        for node in self.nodes:
            node.stop()

    def kill(self) -> None:
        """Ends all processes."""
        for node in self.nodes:
            node.kill()

    def complaints(self) -> list[str]:
        """Kafka is not under test."""
        return []


class Side(Lab):
    """One cluster. Records have their number as their value."""

    def __init__(self, work: Path, kind: str, size: int, cleanup: ExitStack) -> None:
        super().__init__(work, size, cleanup, [])
        if kind == "kafka":
            self.brokers = Kafkas(work, size)
            self.nodes, self.all_ports = self.brokers.nodes, []
            cleanup.callback(self.brokers.kill)
        for node in self.nodes:
            node.settings |= {"auto.create.topics.enable": "false", "log.cleaner.backoff.ms": "200"}
        self.client: dict[str, Any] = {"bootstrap.servers": self.brokers.bootstrap, "logger": QUIET}

    def create(self, topic: str, *settings: str, partitions: int = 1) -> None:
        """Creates a topic."""
        self.walser("topic", "create", topic, f"--partitions={partitions}", *(f"--config={it}" for it in settings))

    def write(self, topic: str, numbers: Iterable[int], writer: Any = None, **fields: Any) -> Any:
        """Returns the producer."""
        writer, errors = writer or kafka.Producer(self.client | {"enable.idempotence": True}), []
        for number in numbers:
            writer.produce(topic, str(number), on_delivery=lambda error, _: errors.append(error), **{"partition": 0} | fields)
        expect("unsent records and errors", (writer.flush(PATIENCE_SECONDS), [it for it in errors if it]), (0, []))
        return writer

    def begin(self, name: str) -> Any:
        """A producer in a transaction."""
        writer = kafka.Producer(self.client | {"transactional.id": name, "transaction.timeout.ms": 600_000})
        writer.init_transactions()
        writer.begin_transaction()
        return writer

    def reader(self, group: str = "check") -> Any:
        """It fails where another would skip."""
        return kafka.Consumer(self.client | {"group.id": group, "enable.partition.eof": True, "enable.auto.commit": False,
                                             "auto.offset.reset": "error", "check.crcs": True})

    def read(self, topic: str, offset: int = kafka.OFFSET_BEGINNING, group: str = "check", partition: int = 0) -> list[int]:
        """The committed numbers up to the end."""
        reader, found, deadline = self.reader(group), [], time.monotonic() + PATIENCE_SECONDS
        reader.assign([kafka.TopicPartition(topic, partition, offset)])
        try:
            while time.monotonic() < deadline:
                for record in reader.consume(1_000, 0.1):
                    if not record.error():
                        found.append(int(record.value() or -1))
                    elif record.error().code() == kafka.KafkaError._PARTITION_EOF:
                        return found
                    elif record.error().code() not in (kafka.KafkaError._TRANSPORT, kafka.KafkaError._ALL_BROKERS_DOWN):
                        raise RuntimeError(f"after {len(found)} records: {record.error()}")
            raise RuntimeError(f"the reader of {topic} hangs after {len(found)} records")
        finally:
            reader.close()

    def commit(self, group: str, topic: str, offset: int, text: str = "") -> None:
        """Commits an offset of the first partition. The client alone gives up soon if the coordinator is still loading."""
        def is_committed() -> bool:
            with closing(self.reader(group)) as reader:
                try:
                    reader.commit(offsets=[kafka.TopicPartition(topic, 0, offset, text)], asynchronous=False)
                except kafka.KafkaException as error:
                    if error.args[0].code() not in NO_COORDINATOR:
                        raise
                    return False
            return True

        until(f"the coordinator of {group}", is_committed)

    def committed(self, group: str, topic: str) -> tuple[int, str | None]:
        """That offset, and its text."""
        reader = self.reader(group)
        [found] = reader.committed([kafka.TopicPartition(topic, 0)], PATIENCE_SECONDS)
        reader.close()
        return found.offset, found.metadata

    def trim(self, topic: str, offset: int) -> None:
        """Deletes the records of the first partition below an offset."""
        admin = AdminClient(self.client)
        for future in admin.delete_records([kafka.TopicPartition(topic, 0, offset)]).values():
            future.result()

    def setting(self, topic: str, key: str) -> str:
        """The value of a topic's setting."""
        admin = AdminClient(self.client)
        [future] = admin.describe_configs([kafka.admin.ConfigResource("topic", topic)]).values()
        return str(future.result()[key].value)

    def stored(self, topic: str, partition: int = 0) -> list[dict[int, bytes]]:
        """The batches in the files of each replica, by their first offsets."""
        replicas = []
        for folder in (it for node in self.nodes if (it := node.data / f"{topic}-{partition}").exists()):
            data, at, found = b"".join(it.read_bytes() for it in sorted(folder.glob("*.log"))), 0, {}
            while at < len(data):
                base, length = struct.unpack_from(">qi", data, at)
                found[base], at = data[at:at + 12 + length], at + 12 + length
            replicas.append(found)
        return replicas

    def status(self, mirror: str = "old") -> Any:
        """That of a mirror in this cluster."""
        return self.walser("mirror", "status", mirror)

    def reasons(self, mirror: str = "old") -> str:
        """All that the status complains of."""
        status = self.status(mirror)
        return " ".join([*status["problems"], *(f"{it['topic']} {it['state']}: {it['reason']}" for it in status["partitions"] if it["reason"])])

    def restart(self) -> None:
        """Kills all nodes, and starts them again."""
        self.brokers.kill()
        for node in self.nodes:
            node.spawn()
        until("the nodes", lambda: all(brokers.serving(it.port) for it in self.nodes))
        self.brokers.settle()

    def leader(self, topic: str) -> Any:
        """The node that leads the first partition."""
        def port() -> int:
            known = kafka.Producer(self.client).list_topics(topic, PATIENCE_SECONDS)
            node = known.topics[topic].partitions and known.brokers.get(known.topics[topic].partitions[0].leader)
            return next((it.port for it in self.nodes if node and it.process and it.port == node.port), 0)

        found = until("a leader", port)
        return next(it for it in self.nodes if it.port == found)


class Pair:
    """Both clusters, which a check starts. Each has a file for the other."""

    def __init__(self, work: Path, size: int, cleanup: ExitStack, source: tuple[str, int]) -> None:
        shutil.rmtree(work, ignore_errors=True)
        self.work, self.cleanup, self.is_kafka = work, cleanup, source[0] == "kafka"
        self.old, self.new = Side(work / "old", *source, cleanup), Side(work / "new", "walser", size, cleanup)
        self.sources = work / "sources"
        self.sources.mkdir()
        for name, side in (("old", self.old), ("new", self.new)):
            (self.sources / f"{name}.properties").write_text(f"bootstrap.servers={side.brokers.bootstrap}\n")
            for node in side.nodes if side is self.new or not self.is_kafka else ():
                node.settings |= {"mirror.sources.dir": str(self.sources)}

    def finish(self) -> None:
        """The logs of both clusters must have no error."""
        expect("errors in the logs", [it for side in (self.old, self.new) for it in side.brokers.complaints()], [])

    def start(self) -> tuple[Side, Side]:
        """Returns the old one and the new one."""
        self.old.start()
        self.new.start()
        return self.old, self.new

    def mirror(self, *options: str) -> None:
        """The new one begins to copy all topics and groups."""
        self.new.walser("mirror", "create", "old", "--topics=*", "--groups=*", *options)

    def equal(self, topic: str, partition: int = 0, start: int = 0) -> None:
        """Waits until all replicas of both have the same bytes from an offset on, and the copy's readers can have them."""
        def are_equal() -> bool:
            sides = [[{at: it for at, it in replica.items() if at >= start} for replica in side.stored(topic, partition)]
                     for side in (self.old, self.new)]
            return all(sides) and bool(sides[0][0]) and all(it == sides[0][0] for side in sides for it in side)

        until(f"equal batches in {topic}-{partition}", are_equal)
        time.sleep(0.2)


def refused(done: subprocess.CompletedProcess[str], words: str) -> None:
    """The command has to fail with these words."""
    if done.returncode == 0 or words not in done.stderr:
        raise RuntimeError(f"{done.args[1:]} should fail with '{words}', and gave {done.returncode}: {done.stderr}")
