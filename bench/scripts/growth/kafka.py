"""Kafka requests that make or read many things at once. A scene's listings show whether they have worked."""

import itertools
import struct
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from faults.bounds.frames import sized, varint
from faults.crash import wire
from growth.node import PARALLEL_REQUESTS, PATIENCE_SECONDS, Node

METADATA, OFFSET_COMMIT, LIST_GROUPS, CREATE_TOPICS, DESCRIBE_ACLS, CREATE_ACLS, ALTER_QUOTAS, ALTER_SCRAM = 3, 8, 16, 19, 29, 30, 49, 51
FETCH, INIT_PRODUCER_ID, LIST_TRANSACTIONS, ALTER_SHARE_GROUP_OFFSETS = 1, 22, 66, 91
ENTRIES_PER_REQUEST = 500
NULL_ARRAY, NULL_STRING = b"\xff" * 4, b"\xff" * 2


def connect(node: Node) -> closing[wire.Connection]:
    """A connection that sends one request at a time."""
    return closing(wire.Connection(node.ports["kafka"], PATIENCE_SECONDS))


def ask(node: Node, api: int, version: int, bodies: Iterable[bytes]) -> None:
    """Sends the requests on one connection."""
    with connect(node) as connection:
        for body in bodies:
            connection.ask(api, version, body)


def ask_in_parallel(node: Node, api: int, version: int, bodies: list[bytes]) -> None:
    """Sends the requests on several connections."""
    with ThreadPoolExecutor(PARALLEL_REQUESTS) as pool:
        list(pool.map(lambda first: ask(node, api, version, bodies[first::PARALLEL_REQUESTS]), range(PARALLEL_REQUESTS)))


def array(entries: Iterable[bytes]) -> bytes:
    """With its length."""
    listed = list(entries)
    return len(listed).to_bytes(4) + b"".join(listed)


def _compact(data: bytes) -> bytes:
    return varint(len(data) + 1) + data


def _arrays(entries: Iterable[bytes]) -> Iterable[bytes]:
    return map(array, itertools.batched(entries, ENTRIES_PER_REQUEST))


def create_topics(node: Node, names: Iterable[str], partitions: int) -> None:
    """With one replica."""
    topics = (sized(name, 2) + struct.pack(">ihii", partitions, 1, 0, 0) for name in names)
    ask(node, CREATE_TOPICS, 2, (it + struct.pack(">ib", 60_000, 0) for it in _arrays(topics)))


def commit(node: Node, groups: Iterable[str], topic: str) -> None:
    """Each group commits offset 0 of the topic's first partition."""
    offsets = array([sized(topic, 2) + array([struct.pack(">iq", 0, 0) + NULL_STRING])])
    commits = [sized(group, 2) + struct.pack(">ihq", -1, 0, -1) + offsets for group in groups]
    ask_in_parallel(node, OFFSET_COMMIT, 2, commits)


def start_share_groups(node: Node, groups: Iterable[str], topic: str) -> None:
    """Each share group starts at offset 0 of the topic's first partition."""
    starts = b"\2" + _compact(topic.encode()) + b"\2" + struct.pack(">iq", 0, 0) + bytes(3)
    ask_in_parallel(node, ALTER_SHARE_GROUP_OFFSETS, 0, [b"\0" + _compact(group.encode()) + starts for group in groups])


def wait_for_record(connection: wire.Connection, topic: str, offset: int) -> None:
    """Fetches from an offset of the first partition, which has to be its end or lie before that."""
    partitions = array([sized(topic, 2) + array([struct.pack(">iqi", 0, offset, 1 << 20)])])
    reply = connection.ask(FETCH, 4, struct.pack(">iiiib", -1, 30_000, 1, 1 << 20, 0) + partitions)
    if b"record" not in reply:
        raise RuntimeError(f"{topic} has no record at offset {offset}: {reply[:100]!r}")


def allow_reading(node: Node, names: Iterable[str]) -> None:
    """Each user may read the topic with its name."""
    acls = (b"\2" + sized(name, 2) + b"\3" + sized(f"User:{name}", 2) + sized("*", 2) + b"\3\3" for name in names)
    ask(node, CREATE_ACLS, 1, _arrays(acls))


def set_quotas(node: Node, users: Iterable[str]) -> None:
    """Each user may produce a megabyte a second."""
    rate = array([sized("producer_byte_rate", 2) + struct.pack(">db", 1e6, 0)])
    quotas = (array([sized("user", 2) + sized(user, 2)]) + rate for user in users)
    ask(node, ALTER_QUOTAS, 0, (it + b"\0" for it in _arrays(quotas)))


def create_users(node: Node, users: Iterable[str]) -> None:
    """With SCRAM credentials, so that the node derives no keys."""
    credential = b"\1" + (4096).to_bytes(4) + _compact(bytes(16)) + _compact(bytes(32)) + b"\0"
    ask(node, ALTER_SCRAM, 0, (b"\0\1" + varint(len(batch) + 1) + b"".join(_compact(user.encode()) + credential for user in batch) + b"\0"
                               for batch in itertools.batched(users, ENTRIES_PER_REQUEST)))
