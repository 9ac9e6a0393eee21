"""The table that a replica of a compacted partition stands for: the last committed value of each key.

Pure. Replicas compact at different moments, so their bytes differ, but their tables must not. Reads only batches without
compression.
"""

import struct
from collections import defaultdict
from collections.abc import Iterable, Iterator

# key -> offset, value. Bytes are decoded as Latin-1, which loses nothing.
Table = dict[str, tuple[int, str]]
# Offset, key, and value or None for a tombstone.
Record = tuple[int, str, str | None]

# Of a batch: base offset, attributes, producer id, number of records.
HEAD = struct.Struct(">q13xh20xq6xi")
CODEC, TRANSACTIONAL, CONTROL = 0x07, 0x10, 0x20
ABORT_KEY, COMMIT_KEY = "\0\0\0\0", "\0\0\0\1"


class Unreadable(Exception):
    """The batches give no table; says why."""


def table(records: Iterable[Record]) -> Table:
    """Applies records in their order."""
    found: Table = {}
    for offset, key, value in records:
        if value is None:
            found.pop(key, None)
        else:
            found[key] = offset, value
    return found


def committed(batches: Iterable[bytes]) -> list[Record]:
    """The records that a reader with read_committed gets. Every transaction must have ended."""
    found: list[Record] = []
    unfinished: dict[int, list[Record]] = defaultdict(list)
    for batch in batches:
        base, attributes, producer, count = HEAD.unpack_from(batch)
        if attributes & CODEC:
            raise Unreadable(f"the batch at offset {base} is compressed")
        try:
            records = list(_records(batch, base, count))
        except IndexError as error:
            raise Unreadable(f"the batch at offset {base} ends within a record") from error
        if not attributes & CONTROL:
            (unfinished[producer] if attributes & TRANSACTIONAL else found).extend(records)
        elif records and records[0][1] == COMMIT_KEY:
            found += unfinished.pop(producer, [])
        elif records and records[0][1] == ABORT_KEY:
            unfinished.pop(producer, None)
    for producer, records in unfinished.items():
        if records:
            raise Unreadable(f"the transaction of producer {producer} at offset {records[0][0]} has no marker")
    return sorted(found, key=lambda record: record[0])


def _records(batch: bytes, base: int, count: int) -> Iterator[Record]:
    at = HEAD.size
    for _ in range(count):
        length, at = _varint(batch, at)
        end = at + length
        # The attributes take one byte, and the timestamp follows them.
        _, at = _varint(batch, at + 1)
        delta, at = _varint(batch, at)
        key, at = _text(batch, at)
        value, _ = _text(batch, at)
        yield base + delta, key or "", value
        at = end


def _text(data: bytes, at: int) -> tuple[str | None, int]:
    length, at = _varint(data, at)
    return (None, at) if length < 0 else (data[at:at + length].decode("latin-1"), at + length)


def _varint(data: bytes, at: int) -> tuple[int, int]:
    """A signed number of variable length, and the position after it."""
    number = shift = 0
    while True:
        byte = data[at]
        number |= (byte & 0x7F) << shift
        at, shift = at + 1, shift + 7
        if byte < 0x80:
            return (number >> 1) ^ -(number & 1), at
