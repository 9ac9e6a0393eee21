"""What a careful user does while nodes of a cluster die: asks again, and expects that an answer can be lost.

Owns: which errors a failover explains, and the changes to an adapter for a run against several nodes.
Invariants: only an error that the client shows leads to another try; a wrong answer or a call that hangs never does.
A thing may be found created or deleted only if this call may have done it. Every new try is reported.
"""

import collections
import re
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from clients.kafka.flows.adapter import ClientError, TooSlow
from clients.kafka.flows.context import Context
from clients.kafka.flows.records import Record

# Errors that the protocol calls retriable, and each client's words for a lost connection.
FAILOVER = re.compile("|".join((
    "NOT_LEADER", "LEADER_NOT_AVAILABLE", "(FENCED|UNKNOWN)_LEADER_EPOCH", "OFFSET_NOT_AVAILABLE", "NOT_CONTROLLER",
    "NOT_COORDINATOR", "COORDINATOR_NOT_AVAILABLE", "COORDINATOR_LOAD_IN_PROGRESS",
    "_TRANSPORT", "transport failure", "_WAIT_COORD", "KafkaConnectionError", "NodeNotReadyError", "ECONNREFUSED",
    "UnknownBrokerIdError", "KafkaJSConnectionClosedError",
    "ECONNRESET", "PLT_KFK_NETWORK", "[Cc]onnection (refused|reset|closed)", "broken pipe", r"\bEOF\b",
    "broker closed the connection immediately",
)))
# The controller has died, and nobody knows whether it did the work.
UNDECIDED = ("REQUEST_TIMED_OUT",)
# A node may hear of a new topic a moment after the one that created it.
NOT_YET = ("UNKNOWN_TOPIC_OR_PARTITION",)
# Calls that do the same when they are made twice.
REPEATABLE = ("partition_counts", "topic_config", "set_topic_config", "read", "read_lines", "ends", "offset_at",
              "delete_records", "log_size", "groups", "group_state", "group_offsets", "reset_group")
# Calls that do not, and the error that the second one gets.
ONCE = {
    "create_topic": "TOPIC_ALREADY_EXISTS",
    "add_partitions": "INVALID_PARTITIONS",
    "delete_topic": "UNKNOWN_TOPIC_OR_PARTITION",
    "delete_group": "GROUP_ID_NOT_FOUND",
}
TRIES, PAUSE_SECONDS = 20, 0.5

Call = Callable[..., Any]


class Resent(Exception):
    """A producer that is not idempotent has sent records again, so their offsets are not those that a flow expects."""


def is_failover(error: Exception) -> bool:
    """Whether a client may show this error because a node has died or a leader has moved."""
    return isinstance(error, Resent) or not isinstance(error, TooSlow) and bool(FAILOVER.search(f"{error!r} {error}"))


class Patience:
    """Replaces the methods of an adapter."""

    def __init__(self, ctx: Context) -> None:
        self._ctx = ctx
        self._created: set[str] = set()
        self._written: collections.Counter[str] = collections.Counter()

    def apply(self) -> None:
        """Changes the adapter of the context."""
        adapter = self._ctx.adapter
        for name in (*REPEATABLE, *ONCE):
            if hasattr(adapter, name):
                setattr(adapter, name, self._repeating(name, getattr(adapter, name)))
        adapter.produce, adapter.write_lines = self._producing(adapter.produce), self._writing(adapter.write_lines)

    def _done(self, name: str, subject: str) -> str | None:
        """The error which says that an earlier try did the work. The client itself may have made that try."""
        exists = subject in self._created
        if name == "create_topic":
            self._created.add(subject)
            return None if exists else ONCE[name]
        return ONCE[name] if exists or name == "delete_group" else None

    def _repeating(self, name: str, call: Call) -> Call:
        def repeat(*arguments: Any, **options: Any) -> Any:
            done = self._done(name, arguments[0]) if name in ONCE else None
            for tried in range(1, TRIES + 1):
                try:
                    return call(*arguments, **options)
                except Exception as error:  # not every adapter turns a lost connection into ClientError
                    code = error.code if isinstance(error, ClientError) else ""
                    if code == done:
                        return None
                    if tried == TRIES or not (is_failover(error) or code in (UNDECIDED if name in ONCE else NOT_YET)):
                        raise
                    self._ctx.again("call", name, error)
                    time.sleep(PAUSE_SECONDS)
                    self._ctx.adapter.reconnect()

        return repeat

    def _producing(self, call: Call) -> Call:
        def produce(topic: str, records: list[Record], partition: int | None = 0, codec: str = "none",
                    idempotent: bool = self._ctx.has("none-idempotent")) -> None:
            call(topic, records, partition, codec, idempotent)
            if partition == 0 and not idempotent:
                self._count(topic, [record.value for record in records])

        return produce

    def _writing(self, call: Call) -> Call:
        def write_lines(topic: str, path: Path) -> None:
            call(topic, path)
            self._count(topic, [*path.read_bytes().splitlines()])

        return write_lines

    def _count(self, topic: str, values: list[bytes | None]) -> None:
        """Raises Resent if the log has copies and lacks nothing. The flow reports every other difference."""
        self._written[topic] += len(values)
        copies = self._ctx.known.ends(topic)[1] - self._written[topic]
        if copies > 0 and set(values) <= {record.value for record in self._ctx.known.read(topic)}:
            raise Resent(f"{copies} records are in {topic} twice")
