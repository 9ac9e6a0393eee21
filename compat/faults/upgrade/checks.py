"""Compares what the cluster promised its clients with what it serves at the end, and with what each node stores."""

import struct
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from confluent_kafka import Consumer, KafkaError, TopicPartition

from faults.upgrade.load import COMPACTED, GROUP, PLAIN, TRANSACTIONAL, Load, Place, Record, place_of, record_of
from faults.upgrade.nodes import STUCK_SECONDS, Stuck, UpgradableNode
from harness import history

# Base offset, length, attributes and the number of records in the header of a batch.
BATCH_HEADER = struct.Struct(">qi9xh34xi")
BATCH_PREFIX_BYTES = 12
CONTROL = 0x20


class Finding(NamedTuple):
    """A broken promise."""

    kind: str
    detail: str


def _some(kind: str, place: Place, what: str, records: Iterable[object]) -> list[Finding]:
    found = list(records)
    return [Finding(kind, f"{place[0]}-{place[1]}: {len(found)} {what}, such as {found[0]}")] if found else []


def errors(load: Load) -> list[Finding]:
    """The errors that clients did not retry."""
    return [Finding("error", f"the {client.name}, {count} times: {error}")
            for client in load.clients for error, count in Counter(client.errors).items()]


def served(load: Load) -> list[Finding]:
    """Reads every partition and the group's offsets with a new client. The load has stopped."""
    promised = {place: records for writer in load.writers for place, records in writer.acknowledged.items()}
    consumer = Consumer({"bootstrap.servers": load.bootstrap, "group.id": GROUP, "enable.auto.commit": False, "log_level": 0,
                         "enable.partition.eof": True, "isolation.level": "read_committed", "check.crcs": True})
    try:
        logs = _read(consumer, list(promised))
        offsets = consumer.committed([TopicPartition(*place) for place in load.reader.committed], STUCK_SECONDS)
    finally:
        consumer.close()
    findings = []
    for place, acknowledged in promised.items():
        log = logs[place]
        findings += _compacted(place, acknowledged, log) if place[0] == COMPACTED else _complete(place, acknowledged, log)
        seen = load.reader.read.get(place, set())
        findings += _some("aborted", place, "aborted records were read",
                          (record for record in {*log, *seen} if record.value in load.transactor.aborted))
        if place[0] in (PLAIN, TRANSACTIONAL):
            findings += _some("group", place, "records differ between the log and what the group read", seen ^ set(log))
    for place, count in load.reader.repeated.items():
        findings.append(Finding("group", f"{place}: the group got {count} records again after it had committed them"))
    for stored in offsets:
        place = (stored.topic, stored.partition)
        if stored.offset != load.reader.committed[place]:
            findings.append(Finding("offset", f"{place}: the group committed {load.reader.committed[place]}, not {stored.offset}"))
    return findings


def _read(consumer: Consumer, places: list[Place]) -> dict[Place, list[Record]]:
    consumer.assign([TopicPartition(*place, -2) for place in places])
    logs: dict[Place, list[Record]] = {place: [] for place in places}
    left, until = set(places), time.monotonic() + STUCK_SECONDS
    while left:
        if time.monotonic() > until:
            raise Stuck(f"{sorted(left)} cannot be read to the end")
        for message in consumer.consume(1000, 0.2):
            if (error := message.error()) is None:
                logs[place_of(message)].append(record_of(message))
            elif error.code() == KafkaError._PARTITION_EOF:
                left.discard(place_of(message))
            else:
                raise Stuck(f"the last read failed: {error}")
    return logs


def _doubled(place: Place, log: list[Record]) -> list[Finding]:
    values = [it.value for it in log if it.value is not None]
    return _some("doubled", place, "records are there more than once", history.doubled(values))


def _complete(place: Place, acknowledged: list[Record], log: list[Record]) -> list[Finding]:
    """The log has exactly the acknowledged records, in their order and at their offsets."""
    found = history.compare([((it.key, it.value), it.offset) for it in acknowledged], [((it.key, it.value), it.offset) for it in log])
    findings = [
        *_some("lost", place, "acknowledged records are missing", found.lost),
        *_some("unknown", place, "records were not acknowledged", found.unacknowledged),
        *_doubled(place, log),
    ]
    return findings or _some("moved", place, "records are not where they were acknowledged", found.moved or found.reordered)


def _newest(records: Iterable[Record]) -> set[tuple[bytes | None, bytes]]:
    """The newest value of each key that is not deleted. Compaction promises only these."""
    newest = {record.key: record.value for record in records}
    return {(key, value) for key, value in newest.items() if value is not None}


def _compacted(place: Place, acknowledged: list[Record], log: list[Record]) -> list[Finding]:
    findings = _some("key", place, "newest values differ", _newest(acknowledged) ^ _newest(log)) + _doubled(place, log)
    if len(log) >= len(acknowledged):
        findings.append(Finding("uncompacted", f"{place}: compaction has removed nothing"))
    return findings


def stored(load: Load, nodes: list[UpgradableNode]) -> list[Finding]:
    """Compares the files of nodes that have stopped. A node that only claims to be in sync shows here."""
    places = [place for writer in load.writers for place in writer.acknowledged]
    places += sorted({("__consumer_offsets", int(folder.name.rpartition("-")[2]))
                      for node in nodes for folder in node.data.glob("__consumer_offsets-*")})
    findings = []
    for place in places:
        logs = [list(_records(node.data / f"{place[0]}-{place[1]}")) for node in nodes]
        is_compacted = place[0] in (COMPACTED, "__consumer_offsets")
        copies: list[set[object]] = [{*_newest(log)} if is_compacted else {*log} for log in logs]
        everything = set().union(*copies)
        for node, copy in zip(nodes, copies):
            findings += _some("replica", place, f"records of other nodes are not on {node.title}", everything - copy)
    return findings


def _records(folder: Path) -> Iterator[Record]:
    """The records in a partition's segments, without markers. No client of this check compresses."""
    for segment in sorted(folder.glob("*.log")):
        data, start = segment.read_bytes(), 0
        while start < len(data):
            base, length, attributes, count = BATCH_HEADER.unpack_from(data, start)
            position = start + BATCH_HEADER.size
            for _ in range(0 if attributes & CONTROL else count):
                size, body = _varint(data, position)
                _, field = _varint(data, body + 1)
                delta, field = _varint(data, field)
                key, field = _bytes(data, field)
                yield Record(base + delta, key, _bytes(data, field)[0])
                position = body + size
            start += BATCH_PREFIX_BYTES + length


def _varint(data: bytes, position: int) -> tuple[int, int]:
    """A signed number, and the position after it."""
    value = shift = 0
    while True:
        value |= (data[position] & 0x7F) << shift
        position, shift = position + 1, shift + 7
        if data[position - 1] < 0x80:
            return (value >> 1) ^ -(value & 1), position


def _bytes(data: bytes, position: int) -> tuple[bytes | None, int]:
    """A key or a value, and the position after it."""
    size, position = _varint(data, position)
    return (None, position) if size < 0 else (data[position:position + size], position + size)
