"""One choice at work: its topic, its writer and its reader, and what they have seen."""

import signal
import sqlite3
import subprocess
import sys
import threading
import time
from collections import Counter
from contextlib import closing
from itertools import pairwise
from pathlib import Path
from typing import Any

import confluent_kafka as kafka
from confluent_kafka.admin import AdminClient, NewTopic

from faults.chaos.clients.confluent import PATIENCE
from faults.levels.choices import CHOICES
from harness.history import lost
from harness.lab import until

REPLICAS = [1, 2, 3]
RECORD_BYTES = 200


class Flow:
    """Its topic has one partition, which node 1 leads."""

    def __init__(self, name: str, topic: str, bootstrap: str, work: Path) -> None:
        self.name, self.topic, self.file, choice = name, topic, work / f"{topic}.sqlite", CHOICES[name]
        self.client = {"bootstrap.servers": bootstrap, "log_level": 0, **PATIENCE}
        admin = AdminClient(self.client)
        admin.create_topics([NewTopic(topic, 1, replica_assignment=[REPLICAS], config=dict(choice.topic))])[topic].result()
        with closing(sqlite3.connect(self.file)) as database:
            database.executescript("PRAGMA journal_mode = WAL; CREATE TABLE effects (number)")
        self.writer = kafka.Producer(self.client | {"acks": choice.acks, "enable.idempotence": choice.is_idempotent, "linger.ms": 2,
                                                    "request.timeout.ms": 3000, "retries": 0 if choice.acks == "0" else 1_000_000})
        # When the client has called each message sent, by its number.
        self.confirmed: dict[int, float] = {}
        self.count = 0
        self.start_reader()

    def start_reader(self) -> None:
        """Starts a process."""
        self.reader = subprocess.Popen([sys.executable, Path(__file__).with_name("reader.py"), str(self.client["bootstrap.servers"]),
                                        self.topic, self.name, self.file])

    def crash_reader(self) -> None:
        """Kills the reader in its next batch, and starts another."""
        self.reader.send_signal(signal.SIGUSR1)
        self.reader.wait(60)
        self.start_reader()

    def close(self) -> None:
        """Ends the reader."""
        self.reader.kill()
        self.reader.wait()

    def send(self) -> None:
        """Sends the next number."""
        def note(error: Any, record: Any) -> None:
            if not error:
                self.confirmed[int(record.value())] = time.monotonic()

        self.count += 1
        self.writer.produce(self.topic, str(self.count).rjust(RECORD_BYTES), on_delivery=note)
        self.writer.poll(0)

    def write(self, rate: int, is_over: threading.Event) -> None:
        """Sends at a fixed rate, whatever the broker does."""
        began = time.monotonic()
        while not is_over.wait(0.005):
            while self.count < rate * (time.monotonic() - began):
                self.send()

    def effects(self, least: int = 0) -> Counter[int]:
        """How often each number from this one on has taken effect."""
        with closing(sqlite3.connect(self.file)) as database:
            return Counter(it for (it,) in database.execute("SELECT number FROM effects WHERE number >= ?", [least]))

    def catch_up(self) -> None:
        """Waits until a new message has taken effect."""
        self.writer.flush()
        self.send()
        self.writer.flush()
        until(f"the reader of {self.topic}", lambda: self.effects(self.count), 120)

    def stored(self) -> set[int]:
        """The numbers that the topic has now."""
        with closing(kafka.Consumer(self.client | {"group.id": "check", "enable.partition.eof": True})) as consumer:
            consumer.assign([kafka.TopicPartition(self.topic, 0, kafka.OFFSET_BEGINNING)])
            found = set()
            while not (record := consumer.poll(60)).error():
                found.add(int(record.value()))
            if record.error().code() != kafka.KafkaError._PARTITION_EOF:
                raise kafka.KafkaException(record.error())
            return found

    def harm(self) -> dict[str, float]:
        """What the faults have done to the messages that the writer has called sent."""
        effects, times = self.effects(), sorted(self.confirmed.values())
        return {"lost from the topic": len(lost(self.confirmed, self.stored())), "no effect": len(lost(self.confirmed, effects)),
                "effect repeated": effects.total() - len(effects), "longest pause, s": max(b - a for a, b in pairwise(times))}
