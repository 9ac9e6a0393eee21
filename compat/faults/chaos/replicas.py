"""Compares the replicas of every partition, batch by batch, in the files that the stopped nodes left.

The end of a file is no matter: replicas may begin new segments at different offsets. Replicas of a compacted partition
are compared by the tables that they give. Those of an AMQP queue are compared from the first offset that all still have.
Those of the share groups' state are compared from their log start, because a segment can still hold records below it.
"""

import mmap
import struct
from bisect import bisect_right
from collections.abc import Iterator
from itertools import zip_longest
from pathlib import Path
from typing import NamedTuple

from faults.chaos import places, tables
from faults.chaos.consistency import NO_PLACE, Fault

# Of a batch: base offset, length of the rest, leader epoch, magic, checksum.
HEAD = struct.Struct(">qiibI")
BEFORE_LENGTH = 12
LAST_DELTA = struct.Struct(">i")
LAST_DELTA_AT = 23
# Offsets around the one in question.
NEAR = 2
# The topics of `amqp/devices.py` begin with this. Each replica deletes their acknowledged segments in its own time.
QUEUES = "queue-"


PRODUCER = struct.Struct(">qhi")
PRODUCER_AT = 43


class Batch(NamedTuple):
    """A batch as it is in a file."""

    base: int
    last: int
    epoch: int
    data: bytes

    @property
    def producer(self) -> tuple[int, int, int]:
        """Producer id, producer epoch and first sequence number."""
        number, epoch, sequence = PRODUCER.unpack_from(self.data, PRODUCER_AT)
        return number, epoch, sequence

    def __str__(self) -> str:
        number, epoch, sequence = self.producer
        return (f"offsets {self.base} to {self.last} of leader epoch {self.epoch}, {len(self.data)} bytes, "
                f"producer {number} epoch {epoch} sequence {sequence}")


def batches(directory: Path, end: int, start: int = 0) -> Iterator[Batch]:
    """The batches of a partition from an offset up to another, exclusive."""
    for path in sorted(directory.glob("*.log")):
        yield from batches_of(path, end, start)


def batches_of(path: Path, end: int, start: int = 0) -> Iterator[Batch]:
    """The same for one segment, or one object of a bucket."""
    if path.stat().st_size == 0:
        return
    with open(path, "rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data:
        at = 0
        while at + HEAD.size <= len(data):
            base, length, epoch, magic, _ = HEAD.unpack_from(data, at)
            # Zeros are blocks that were reserved. The end of an object has no magic either.
            if base >= end or magic != 2 or length <= 0:
                break
            (delta,) = LAST_DELTA.unpack_from(data, at + LAST_DELTA_AT)
            if base + delta >= start:
                yield Batch(base, base + delta, epoch, data[at:at + BEFORE_LENGTH + length])
            at += BEFORE_LENGTH + length


class Lives:
    """The producer id and epoch of every record, from whichever node has it; reads a partition when it is asked for."""

    def __init__(self, nodes: dict[int, Path]) -> None:
        self._nodes = nodes
        self._places: dict[int, tuple[list[int], list[tuple[int, int]]]] = {}

    def __call__(self, place: int, offset: int) -> tuple[int, int] | None:
        if place not in self._places:
            # The longest copy, because a node may have been down at the end.
            copies = [list(batches(data / places.name(place), 1 << 62)) for data in self._nodes.values()]
            longest = max(copies, key=lambda copy: copy[-1].last if copy else -1)
            self._places[place] = [batch.base for batch in longest], [batch.producer[:2] for batch in longest]
        bases, producers = self._places[place]
        at = bisect_right(bases, offset) - 1
        return producers[at] if at >= 0 else None


def near(nodes: dict[int, Path], place: int, offset: int) -> list[str]:
    """What each node has around an offset, for people."""
    told = []
    for node, data in nodes.items():
        found = [batch for batch in batches(data / places.name(place), offset + NEAR) if batch.last >= offset - NEAR]
        told += [f"node {node} has {batch}" for batch in found] or [f"node {node} has nothing there"]
    return told


def compare(nodes: dict[int, Path], ends: dict[tuple[str, int], int],
            assignment: dict[tuple[str, int], tuple[int, ...]]) -> tuple[list[Fault], dict[str, dict[int, tables.Table]]]:
    """The first difference of each partition, and the table of each replica of a compacted one.

    `nodes` are the data directories, `ends` the high watermarks, and `assignment` the replicas of each partition.
    """
    found: list[Fault] = []
    compacted: dict[str, dict[int, tables.Table]] = {}
    for (topic, partition), end in sorted(ends.items()):
        if end == 0:
            continue
        name = f"{topic}-{partition}"
        folders = {node: nodes[node] / name for node in sorted(assignment[topic, partition])}
        start = _start(topic, list(folders.values()))
        copies = {node: batches(folder, end, start) for node, folder in folders.items()}
        if not places.is_compacted(topic):
            found += _different_batch(name, places.NUMBERS.get((topic, partition), NO_PLACE), start, end, copies)
            continue
        compacted[name] = {}
        for node, copy in copies.items():
            try:
                compacted[name][node] = tables.table(tables.committed(batch.data for batch in copy))
            except tables.Unreadable as error:
                found.append(Fault("replica", f"in the replica of {name} on node {node}, {error}", NO_PLACE))
        found += _different_key(name, compacted[name])
    return found, compacted


def _start(topic: str, folders: list[Path]) -> int:
    """The offset from which all replicas must be equal."""
    if topic == places.SHARE_STATE:
        # A replica has such a file if its log starts within a segment.
        log_starts = [int(path.stem) for folder in folders for path in folder.glob("*.start")]
        return max(log_starts or map(_first_offset, folders))
    return max(map(_first_offset, folders)) if topic.startswith(QUEUES) else 0


def _first_offset(directory: Path) -> int:
    return min((int(path.stem) for path in directory.glob("*.log")), default=0)


def _different_batch(name: str, place: int, start: int, end: int, copies: dict[int, Iterator[Batch]]) -> Iterator[Fault]:
    last = start - 1
    for found in zip_longest(*copies.values()):
        if any(batch != found[0] for batch in found):
            told = "; ".join(f"node {node} has {batch or 'nothing more'}" for node, batch in zip(copies, found))
            first = min(batch.base for batch in found if batch is not None)
            yield Fault("replica", f"replicas of {name} differ at {first}, below the high watermark {end}: {told}", place, first)
            return
        last = found[0].last
    if last + 1 < end:
        yield Fault("replica", f"all replicas of {name} end at {last + 1}, below the high watermark {end}", place, last + 1)


def _different_key(name: str, copies: dict[int, tables.Table]) -> Iterator[Fault]:
    for key in sorted({key for table in copies.values() for key in table}):
        if len({table.get(key) for table in copies.values()}) > 1:
            told = "; ".join(f"node {node} has it at offset {table[key][0]}" if key in table else f"node {node} lacks it"
                             for node, table in copies.items())
            yield Fault("replica", f"replicas of {name} differ in the key {key!r}: {told}", NO_PLACE)
            return
