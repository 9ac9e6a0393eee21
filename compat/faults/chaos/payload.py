"""The value of a record: who sent it, where to, its number there, its length, and a digest of it all.

So a record that was read says by itself whether it is whole, and whether it is where it belongs.
"""

import hashlib
import random
import struct
from typing import NamedTuple

# Producer, place, number, length of the body.
HEAD = struct.Struct(">IHQI")
DIGEST_BYTES = 8
POOL = random.Random(0).randbytes(1 << 20)


class Id(NamedTuple):
    """Identifies a record: its producer, its place (see `places.py`), and its number there."""

    producer: int
    place: int
    number: int


def _digest(head: bytes, body: bytes) -> bytes:
    return hashlib.blake2b(head + body, digest_size=DIGEST_BYTES).digest()


def value(record: Id, size: int) -> bytes:
    """The bytes of a record with a body of this size."""
    at = (record.number * 7919 + record.producer) % (len(POOL) - size)
    head, body = HEAD.pack(*record, size), POOL[at:at + size]
    return head + _digest(head, body) + body


def size(rng: random.Random) -> int:
    """The size of a body: mostly small, now and then too large for the broker's journal."""
    chance = rng.random()
    if chance < 0.97:
        return rng.randrange(0, 300)
    return rng.randrange(300, 5000) if chance < 0.9998 else 200_000


def record(data: bytes) -> Id | None:
    """The record that these bytes are, or None if they are not exactly what was sent."""
    if len(data) < HEAD.size + DIGEST_BYTES:
        return None
    head, body = data[:HEAD.size], data[HEAD.size + DIGEST_BYTES:]
    producer, place, number, length = HEAD.unpack(head)
    if length != len(body) or _digest(head, body) != data[HEAD.size:HEAD.size + DIGEST_BYTES]:
        return None
    return Id(producer, place, number)
