"""What the checks share: a broker, runs of the export, and the comparison of its files with the topic."""

import base64
import json
import logging
import random
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import duckdb
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient

from harness import brokers, install
from harness.lab import PEER, Lab, expect, until

FORMATS = ("parquet", "ndjson")
QUIET = logging.getLogger("clients")
QUIET.disabled = True
NDJSON_COLUMNS = """{record_offset: 'BIGINT', timestamp: 'BIGINT', key: 'VARCHAR', key_base64: 'VARCHAR', value: 'VARCHAR',
    value_base64: 'VARCHAR', headers: 'STRUCT(name VARCHAR, value VARCHAR, value_base64 VARCHAR)[]'}"""
# Partition, offset, timestamp, key, value, headers.
Row = tuple[int, int, int, bytes | None, bytes | None, list[tuple[str, bytes | None]]]


def query(sql: str) -> list[Any]:
    """The rows that DuckDB gives."""
    with duckdb.connect(config={"autoinstall_known_extensions": False}) as database:
        return list(database.execute(sql).fetchall())


def either(text: str | None, encoded: str | None) -> bytes | None:
    """The bytes of a field of NDJSON."""
    return base64.b64decode(encoded) if encoded is not None else None if text is None else text.encode()


class Lake(Lab):
    """One node of Walser, three, or Apache Kafka, and a folder for exports."""

    def __init__(self, work: Path, size: int, cleanup: ExitStack) -> None:
        super().__init__(work, size or 1, cleanup, [])
        self.size, self.random = size, random.Random()
        if size == PEER:
            install.kafka()
            self.brokers = brokers.KafkaBroker(work)
            cleanup.callback(self.brokers.kill)
            self.brokers.start()
        else:
            self.start()
        self.client = {"bootstrap.servers": self.brokers.bootstrap, "logger": QUIET}

    def create(self, topic: str, partitions: int, *settings: str) -> None:
        """Creates a topic with a replica on every node."""
        self.walser("topic", "create", topic, f"--partitions={partitions}", f"--replication-factor={self.size or 1}",
                    *(f"--config={it}" for it in settings))
        until("the topic", lambda: self.run("topic", "describe", topic).returncode == 0)

    def producer(self, settings: dict[str, Any] | None = None) -> Any:
        """An idempotent producer."""
        usual = {"enable.idempotence": True, "message.max.bytes": 64 << 20, "allow.auto.create.topics": False}
        return Producer(self.client | usual | (settings or {}))

    def arguments(self, topic: str, form: str, *more: str) -> list[str]:
        """The arguments of an export."""
        return ["export", topic, f"--to={self.work / form}", f"--format={form}", *more]

    def export(self, topic: str, form: str, *more: str) -> Any:
        """Exports up to the end, and returns the summary."""
        done = self.run(*self.arguments(topic, form, *more))
        expect(f"the export of {topic}", done.returncode and done.stderr, 0)
        return json.loads(done.stdout)

    def refused(self, part: str, topic: str, form: str, *more: str) -> None:
        """Expects an export to fail with a message."""
        done = self.run(*self.arguments(topic, form, *more))
        expect(f"'{part}' in the error '{done.stderr}'", done.returncode != 0 and part in done.stderr, True)

    def spawn(self, *arguments: str) -> subprocess.Popen[bytes]:
        """Starts a command without waiting."""
        with open(self.work / "commands.log", "ab") as log:
            process = subprocess.Popen([brokers.Broker.binary, *arguments, "-b", self.brokers.bootstrap],
                                       stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self.cleanup.callback(process.wait)
        self.cleanup.callback(process.kill)
        return process

    def files(self, topic: str, form: str) -> list[Path]:
        """The complete files."""
        return sorted((self.work / form / f"topic={topic}").glob(f"*/*.{form}"))

    def source(self, topic: str, form: str, options: str = "union_by_name = true") -> str:
        """The files as a table of DuckDB."""
        return f"read_{form}('{self.work / form}/topic={topic}/*/*.{form}', hive_partitioning = true, {options})"

    def exported(self, topic: str, form: str) -> list[Row]:
        """The records in the files."""
        if not self.files(topic, form):
            return []
        if form == "parquet":
            rows = query(f"select partition, record_offset, epoch_ms(timestamp), key, value, headers "
                         f"from {self.source(topic, form)} order by 1, 2")
            return [(it[0], it[1], it[2], it[3], it[4], [(header["name"], header["value"]) for header in it[5]]) for it in rows]
        rows = query(f"select partition, record_offset, timestamp, key, key_base64, value, value_base64, headers "
                     f"from {self.source(topic, form, f'columns = {NDJSON_COLUMNS}')} order by 1, 2")
        return [(it[0], it[1], it[2], either(it[3], it[4]), either(it[5], it[6]),
                 [(header["name"], either(header["value"], header["value_base64"])) for header in it[7]]) for it in rows]

    def committed(self, topic: str) -> list[Row]:
        """The records that librdkafka reads."""
        left = set(AdminClient(self.client).list_topics(topic, timeout=30).topics[topic].partitions)
        consumer = Consumer(self.client | {"group.id": "unused", "enable.auto.commit": False, "enable.partition.eof": True,
                                           "fetch.wait.max.ms": 50})
        consumer.assign([TopicPartition(topic, it, OFFSET_BEGINNING) for it in left])
        rows: list[Row] = []
        end = time.monotonic() + 120
        while left and time.monotonic() < end:
            record: Any = consumer.poll(0.2)
            if record is not None and not record.error():
                rows.append((record.partition(), record.offset(), record.timestamp()[1], record.key(), record.value(),
                             record.headers() or []))
            elif record is not None and record.error().code() == KafkaError._PARTITION_EOF:
                left.discard(record.partition())
        consumer.close()
        expect("partitions that librdkafka did not finish", left, set())
        return sorted(rows, key=lambda it: it[:2])

    def compare(self, topic: str, form: str) -> int:
        """Expects the files to hold exactly the topic's committed records, and returns their count."""
        found, wanted = self.exported(topic, form), self.committed(topic)
        for one, other in zip(found, wanted, strict=False):
            expect(f"a record in {form}", one, other)
        expect(f"the records in {form}", len(found), len(wanted))
        return len(found)
