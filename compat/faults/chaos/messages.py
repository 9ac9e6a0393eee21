"""The Kafka requests of the driver and the prober, as bytes; `crash.wire` has the records.

Owns: requests and answers in versions without compact fields. No I/O.
"""

import struct
from typing import NamedTuple

from faults.chaos import places

PRODUCE, LIST_OFFSETS, METADATA, OFFSET_FETCH, FIND_COORDINATOR, API_VERSIONS, CREATE_TOPICS = 0, 2, 3, 9, 10, 18, 19
NONE, NOT_ENOUGH_REPLICAS = 0, 19


class Partition(NamedTuple):
    """A partition as a node describes it."""

    topic: str
    number: int
    leader: int
    epoch: int
    replicas: tuple[int, ...]
    in_sync: tuple[int, ...]


class Metadata(NamedTuple):
    """The cluster as a node describes it."""

    nodes: dict[int, str]
    controller: int
    partitions: list[Partition]


class Reader:
    """Reads the fields of an answer one after the other."""

    def __init__(self, data: bytes) -> None:
        self._data, self._at = data, 0

    def number(self, form: str) -> int:
        """A number in a form of `struct`."""
        form = ">" + form
        (value,) = struct.unpack_from(form, self._data, self._at)
        self._at += struct.calcsize(form)
        return int(value)

    def text(self) -> str:
        """A string; null becomes an empty one."""
        size = max(self.number("h"), 0)
        self._at += size
        return self._data[self._at - size:self._at].decode()

    def numbers(self) -> tuple[int, ...]:
        """An array of 32-bit numbers."""
        return tuple(self.number("i") for _ in range(self.number("i")))


def string(text: str) -> bytes:
    """A string field."""
    raw = text.encode()
    return struct.pack(">h", len(raw)) + raw


def request(api: int, version: int, correlation: int, body: bytes) -> bytes:
    """A whole request with its length."""
    head = struct.pack(">hhi", api, version, correlation) + string("chaos")
    return struct.pack(">i", len(head) + len(body)) + head + body


def ask_metadata() -> tuple[int, int, bytes]:
    """Metadata of all topics: API, version and body."""
    return METADATA, 7, struct.pack(">ib", -1, 0)


def metadata(reply: bytes) -> Metadata:
    """The answer to it."""
    read = Reader(reply)
    read.number("i")
    nodes = {}
    for _ in range(read.number("i")):
        node = read.number("i")
        nodes[node] = f"{read.text()}:{read.number('i')}"
        read.text()
    read.text()
    controller = read.number("i")
    partitions = []
    for _ in range(read.number("i")):
        read.number("h")
        topic = read.text()
        read.number("b")
        for _ in range(read.number("i")):
            read.number("h")
            number, leader, epoch = read.number("i"), read.number("i"), read.number("i")
            replicas, in_sync = read.numbers(), read.numbers()
            read.numbers()
            partitions.append(Partition(topic, number, leader, epoch, replicas, in_sync))
    return Metadata(nodes, controller, partitions)


def ask_create(topic: str, partitions: int, copies: int, settings: dict[str, str]) -> tuple[int, int, bytes]:
    """Creates a topic; -1 copies leave their number to the broker."""
    body = struct.pack(">i", 1) + string(topic) + struct.pack(">ihii", partitions, copies, 0, len(settings))
    body += b"".join(string(key) + string(value) for key, value in settings.items())
    return CREATE_TOPICS, 4, body + struct.pack(">ib", 10_000, 0)


def created(reply: bytes) -> tuple[int, str]:
    """The answer to it: error code and message."""
    read = Reader(reply)
    read.number("i")
    read.number("i")
    read.text()
    return read.number("h"), read.text()


def ask_produce(place: int, batch: bytes, wait_ms: int) -> tuple[int, int, bytes]:
    """Appends a batch with acks=all."""
    topic, partition = places.PLACES[place]
    body = struct.pack(">hhii", -1, -1, wait_ms, 1) + string(topic) + struct.pack(">iii", 1, partition, len(batch))
    return PRODUCE, 3, body + batch


def _only_partition(reply: bytes) -> Reader:
    """Skips to what an answer about one partition says of it."""
    read = Reader(reply)
    read.number("i")
    read.text()
    read.number("i")
    read.number("i")
    return read


def produced(reply: bytes) -> tuple[int, int]:
    """The answer to it: error code and offset."""
    read = _only_partition(reply)
    return read.number("h"), read.number("q")


def ask_end(topic: str, partition: int, is_stable: bool) -> tuple[int, int, bytes]:
    """The high watermark of a partition, or its last stable offset."""
    return LIST_OFFSETS, 2, struct.pack(">ibi", -1, is_stable, 1) + string(topic) + struct.pack(">iiq", 1, partition, -1)


def end(reply: bytes) -> tuple[int, int]:
    """The answer to it: error code and offset."""
    # The throttle time comes first.
    read = _only_partition(reply[4:])
    code = read.number("h")
    read.number("q")
    return code, read.number("q")


def ask_coordinator(group: str) -> tuple[int, int, bytes]:
    """The node that coordinates a group."""
    return FIND_COORDINATOR, 0, string(group)


def coordinator(reply: bytes) -> tuple[int, int]:
    """The answer to it: error code and node."""
    read = Reader(reply)
    return read.number("h"), read.number("i")


def ask_committed(group: str) -> tuple[int, int, bytes]:
    """The committed offsets of a group in all places."""
    body = string(group) + struct.pack(">i", len(places.TOPICS))
    for topic, partitions in places.TOPICS.items():
        body += string(topic) + struct.pack(f">{partitions + 1}i", partitions, *range(partitions))
    return OFFSET_FETCH, 1, body


def committed(reply: bytes) -> tuple[int, dict[int, int]]:
    """The answer to it: the first error code, and place -> offset, -1 for none."""
    read = Reader(reply)
    found = {}
    for _ in range(read.number("i")):
        topic = read.text()
        for _ in range(read.number("i")):
            partition, offset = read.number("i"), read.number("q")
            read.text()
            code = read.number("h")
            if code:
                return code, {}
            found[places.NUMBERS[topic, partition]] = offset
    return NONE, found
