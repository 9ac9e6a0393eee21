"""What the checks share: nodes with a bucket, and a Kafka client that writes and reads numbered records."""

import json
import logging
import os
import struct
import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from threading import Event
from typing import Any
from urllib.request import urlopen

import confluent_kafka as kafka

from faults.crash import wire
from harness import brokers
from harness.lab import PATIENCE_SECONDS, Lab, expect, until
from tools.tiers.store import BUCKET, KEY, SECRET, Proxy, Store

QUIET = logging.getLogger("clients")
QUIET.disabled = True
LIST_OFFSETS = 2
EARLIEST, MAX_TIMESTAMP, EARLIEST_LOCAL, LAST_TIERED, FIRST_PENDING = -2, -3, -4, -5, -6
RECORD_BYTES = 10_000
# A segment is closed at its smallest size, and leaves the disk as soon as it is uploaded.
TIERED = ("remote.storage.enable=true", "segment.bytes=1048576", "local.retention.bytes=1", "file.delete.delay.ms=0")


class Site(Lab):
    """One node or three, with a folder of their own in the bucket. A check starts them."""

    def __init__(self, work: Path, size: int, store: Store, cleanup: ExitStack) -> None:
        super().__init__(work, size, cleanup, [])
        self.store, self.proxy, self.prefix = store, Proxy(store), work.name
        cleanup.callback(self.proxy.shutdown)
        self.access = {"remote.storage.endpoint": self.proxy.url, "remote.storage.access.key.id": KEY,
                       "remote.storage.secret.access.key": SECRET}
        for node in self.nodes:
            node.settings |= self.access | {"remote.storage.url": f"s3://{BUCKET}/{self.prefix}", "log.retention.check.interval.ms": "200",
                                            "remote.log.manager.task.interval.ms": "200", "remote.storage.delete.grace.ms": "0"}
        self.client = {"bootstrap.servers": self.brokers.bootstrap, "logger": QUIET}
        # The words of the errors that the nodes may log.
        self.expected: list[str] = []

    def finish(self) -> None:
        """Stops the nodes, whose logs must have no other errors than the expected ones."""
        self.brokers.stop()
        expect("errors in the logs", [it for it in self.brokers.complaints() if not any(words in it for words in self.expected)], [])

    def restart(self) -> None:
        """Kills all nodes and starts them again, with empty caches."""
        self.brokers.kill()
        for node in self.nodes:
            node.spawn()
        until("the nodes", lambda: all(brokers.serving(it.port) for it in self.nodes))
        self.brokers.settle()

    def create(self, topic: str, *settings: str, partitions: int = 1) -> None:
        """Creates a tiered topic. Later settings replace those of TIERED."""
        merged = dict(it.split("=", 1) for it in (*TIERED, *settings))
        self.walser("topic", "create", topic, f"--partitions={partitions}", *(f"--config={key}={value}" for key, value in merged.items()))

    def write(self, topic: str, numbers: range, writer: Any = None, **fields: Any) -> None:
        """Each record has its number as its key."""
        writer, errors = writer or kafka.Producer(self.client | {"enable.idempotence": True, "batch.size": 200_000}), []
        for number in numbers:
            writer.produce(topic, os.urandom(RECORD_BYTES), str(number), on_delivery=lambda error, _: errors.append(error), **fields)
        expect("unsent records and errors", (writer.flush(PATIENCE_SECONDS), [it for it in errors if it]), (0, []))

    def reader(self, topic: str, offset: int = kafka.OFFSET_BEGINNING, partitions: int = 1, **settings: Any) -> Any:
        """It fails where another would skip."""
        reader = kafka.Consumer(self.client | {"group.id": "check", "enable.partition.eof": True, "enable.auto.commit": False,
                                               "auto.offset.reset": "error", "check.crcs": True} | settings)
        self.cleanup.callback(reader.close)
        reader.assign([kafka.TopicPartition(topic, it, offset) for it in range(partitions)])
        return reader

    def offset(self, topic: str, kind: int, partition: int = 0) -> int:
        """What ListOffsets answers, in version 11."""
        body = struct.pack(">BibBB", 0, -1, 0, 2, len(topic) + 1) + topic.encode()
        body += struct.pack(">Biiq2xix", 2, partition, -1, kind, 5_000)

        def ask() -> list[int]:
            for node in (it for it in self.nodes if it.process):
                with closing(wire.Connection(node.port)) as connection:
                    error, _, offset = struct.unpack(">hqq", bytes(connection.ask(LIST_OFFSETS, 11, body))[-25:-7])
                if not error:
                    return [offset]
            return []

        return until("an offset", ask)[0]

    def moved(self, topic: str, offset: int, partition: int = 0) -> None:
        """Waits until only the bucket has the records below an offset."""
        until(f"the upload of {topic} up to {offset}", lambda: self.offset(topic, EARLIEST_LOCAL, partition) >= offset)

    def objects(self, ending: str = ".batches") -> dict[str, int]:
        """The names and sizes of this site's objects, without the announcements of deletions."""
        return {name: size for name, size in self.store.sizes(self.prefix).items() if name.endswith(ending) and "/deletions/" not in name}

    def leader(self, topic: str) -> Any:
        """The node that leads the first partition."""
        def port() -> int:
            known = kafka.Producer(self.client).list_topics(topic, PATIENCE_SECONDS)
            node = known.brokers.get(known.topics[topic].partitions[0].leader)
            return next((it.port for it in self.nodes if node and it.process and it.port == node.port), 0)

        found = until("a leader", port)
        return next(it for it in self.nodes if it.port == found)

    def findings(self, node: Any = None) -> str:
        """What the health page of a node says."""
        with urlopen(f"http://{self.http[self.nodes.index(node) if node else 0]}/api/v1/health") as answer:
            return " ".join(f"{it['id']}: {it['summary']}" for it in json.load(answer)["findings"])

    def variables(self) -> dict[str, str]:
        """The environment of a command that uses the bucket."""
        access = {f"WALSER_{key.replace('.', '_').upper()}": value for key, value in self.access.items()}
        return dict(os.environ) | access | self.login

    def command(self, *words: str, **variables: str) -> subprocess.CompletedProcess[str]:
        """Runs a command that asks no node, or may fail."""
        return subprocess.run([brokers.Broker.binary, *words], env=self.variables() | variables, capture_output=True,
                              text=True, timeout=3 * PATIENCE_SECONDS, check=False)


def numbers(reader: Any, ends: int = 1) -> list[int]:
    """The keys up to the end of so many partitions."""
    found, deadline = [], time.monotonic() + PATIENCE_SECONDS
    while ends:
        expect("whether the reader has come to its end in time", time.monotonic() < deadline, True)
        for record in reader.consume(1_000, 0.1):
            if not record.error():
                found.append(int(record.key()))
            elif record.error().code() == kafka.KafkaError._PARTITION_EOF:
                ends -= 1
            elif record.error().code() not in (kafka.KafkaError._TRANSPORT, kafka.KafkaError._ALL_BROKERS_DOWN):
                raise RuntimeError(f"after {len(found)} records: {record.error()}")
    return found


def refused(done: subprocess.CompletedProcess[str], words: str) -> None:
    """The command has to fail with these words, and without the secret."""
    if done.returncode == 0 or words not in done.stderr or SECRET in done.stderr:
        raise RuntimeError(f"{done.args[1:]} should fail with '{words}', and gave {done.returncode}: {done.stderr}")


@contextmanager
def beside(work: Callable[[], object]) -> Iterator[None]:
    """Repeats the work in the background."""
    is_over = Event()

    def repeat() -> None:
        while not is_over.is_set():
            work()

    with ThreadPoolExecutor() as pool:
        running = pool.submit(repeat)
        try:
            yield
        finally:
            is_over.set()
        running.result()


def produce(site: Site, topic: str, *words: str) -> Any:
    """The report of `walser bench produce`."""
    return site.walser("bench", "produce", topic, "--size=1000", *words)
