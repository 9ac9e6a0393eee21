"""What the checks share: a broker, a database with an outbox, relays, and the records that they have published."""

import json
import logging
import os
import subprocess
from collections import defaultdict
from contextlib import ExitStack, closing
from functools import cached_property
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import psycopg
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, TopicPartition
from postgres import Postgres

from harness import brokers, install
from harness.lab import PATIENCE_SECONDS, PEER, Lab, expect, until

PREFIX = "outbox.event."
QUEUE = "walser_outbox.outbox_walser"
INSERT = "INSERT INTO outbox (aggregatetype, aggregateid, type, payload) VALUES (%s, %s, 'event', %s)"
QUIET = logging.getLogger("clients")
QUIET.disabled = True


class Site(Lab):
    """One node of Walser, three, or Apache Kafka. A check starts them."""

    def __init__(self, work: Path, size: int, cleanup: ExitStack) -> None:
        super().__init__(work, size or 1, cleanup, ["amqp", "rocketmq"] if size else [])
        self.size, self.log = size, work / "relay.log"
        if size == PEER:
            install.kafka()
            self.brokers = brokers.KafkaBroker(work)
            self.nodes, self.all_ports = [self.brokers], []
            cleanup.callback(self.brokers.kill)
        self.client = {"bootstrap.servers": self.brokers.bootstrap, "logger": QUIET}

    @cached_property
    def postgres(self) -> Any:
        """A running server."""
        server = Postgres(brokers.free_port())
        self.cleanup.callback(server.remove)
        server.start()
        return server

    @property
    def url(self) -> str:
        """The database."""
        return str(self.postgres.url("postgres"))

    def connect(self) -> Any:
        """A connection that commits each statement."""
        return self.cleanup.enter_context(closing(psycopg.connect(self.url, autocommit=True)))

    def open(self, settings: dict[str, str] | None = None) -> Any:
        """Starts the nodes, makes the default outbox, and connects to its database."""
        self.start(settings)
        self.outbox("init")
        return self.connect()

    def attempt(self, *words: str, **variables: str) -> subprocess.CompletedProcess[str]:
        """Runs a command of `walser outbox` that may fail."""
        environment = {"WALSER_OUTBOX_URL": self.url} | os.environ | variables
        return subprocess.run([brokers.Broker.binary, "outbox", *words], env=environment, capture_output=True, text=True,
                              timeout=PATIENCE_SECONDS, check=False)

    def outbox(self, *words: str) -> Any:
        """What a command of `walser outbox` prints. It has to succeed."""
        done = self.attempt(*words, "--output=json")
        expect(f"walser outbox {' '.join(words)}", done.returncode and done.stderr, 0)
        return json.loads(done.stdout)

    def fails(self, code: int, text: str, *words: str, **variables: str) -> None:
        """The command has to end so, and must not show the password."""
        done = self.attempt(*words, **variables)
        if done.returncode != code or text not in done.stderr or os.environ["PGPASSWORD"] in done.stderr:
            raise RuntimeError(f"{words[0]} should end with {code} and '{text}', and gave {done.returncode}: {done.stderr}")

    def relay(self, *options: str, **variables: str) -> subprocess.Popen[bytes]:
        """Starts a relay."""
        environment = {"WALSER_OUTBOX_URL": self.url} | os.environ | self.login | variables
        with self.log.open("ab") as log:
            process = subprocess.Popen([brokers.Broker.binary, "outbox", "relay", "-b", self.brokers.bootstrap, *options],
                                       env=environment, stdout=log, stderr=log)
        self.cleanup.callback(process.wait)
        self.cleanup.callback(process.kill)
        return process

    def drain(self, *options: str) -> Any:
        """Waits until no row waits, and returns the status."""
        try:
            return until("the relay", lambda: not (status := self.outbox("status", *options))["waiting"] and status)
        except RuntimeError as error:
            raise RuntimeError(f"{error}: {self.log.read_text()[-1500:]}") from None

    def create(self, name: str, partitions: int, *settings: str) -> None:
        """Creates the topic of an aggregate type."""
        self.walser("topic", "create", PREFIX + name, f"--partitions={partitions}", *(f"--config={it}" for it in settings))

    def records(self, topic: str) -> list[Any]:
        """All that a topic stores, also what a transaction would hide."""
        settings = {"group.id": "check", "enable.partition.eof": True, "isolation.level": "read_uncommitted", "fetch.wait.max.ms": 10}
        # A queue may delete its first records after the client has asked for the start.
        settings["auto.offset.reset"] = "earliest"
        with closing(Consumer(self.client | settings)) as consumer:
            left, found = set(consumer.list_topics(topic, PATIENCE_SECONDS).topics[topic].partitions), []
            consumer.assign([TopicPartition(topic, it, OFFSET_BEGINNING) for it in left])
            while left:
                if (record := consumer.poll(PATIENCE_SECONDS)) is None:
                    raise RuntimeError(f"{topic} cannot be read")
                if not record.error():
                    found.append(record)
                elif record.error().code() == KafkaError._PARTITION_EOF:
                    left.discard(record.partition())
            return found

    def by_key(self, name: str) -> dict[str, list[Any]]:
        """The values in the topic of an aggregate type, as JSON."""
        found = defaultdict(list)
        for record in self.records(PREFIX + name):
            found[(record.key() or b"").decode()].append(json.loads(record.value()))
        return dict(found)


def metrics(port: int) -> dict[str, float]:
    """The samples of a relay, without their common prefix."""
    until("the metrics", lambda: brokers.listening(port))
    lines = urlopen(f"http://127.0.0.1:{port}/metrics").read().decode().splitlines()
    return {name.removeprefix("walser_outbox_"): float(value) for name, value in (it.split() for it in lines if it[0] != "#")}
