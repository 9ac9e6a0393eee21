"""The clients that work during an upgrade, each in a thread, and what the cluster has promised them.

Every value is unique, so a record that is lost or doubled shows. Each client writes only its own fields; others read
them after `Load.stop`, except for the counter of progress. Does not: judge the records (`checks.py`).
"""

import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable
from typing import Any, NamedTuple

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from faults.upgrade.nodes import STUCK_SECONDS, Stuck

PLAIN, TRANSACTIONAL, COMPACTED, MIXED = "plain", "transactional", "compacted", "created-while-mixed"
GROUP = "readers"
PARTITIONS = 3
KEYS = 60
COMPACTION = {"cleanup.policy": "compact", "segment.ms": "1000", "min.cleanable.dirty.ratio": "0.01"}
# librdkafka gives up a commit of offsets after a few attempts. With these errors, a consumer's next commit replaces it.
COMMIT_AGAIN = {KafkaError.NOT_COORDINATOR, KafkaError.COORDINATOR_NOT_AVAILABLE, KafkaError.COORDINATOR_LOAD_IN_PROGRESS,
                KafkaError.REQUEST_TIMED_OUT, KafkaError._WAIT_COORD, KafkaError._TRANSPORT}

Place = tuple[str, int]


class Record(NamedTuple):
    """A record of a partition. The offset is None if the producer was not told."""

    offset: int | None
    key: bytes | None
    value: bytes | None


def record_of(message: Message) -> Record:
    """The part of a message that the checks compare."""
    offset = message.offset()
    return Record(offset if offset is not None and offset >= 0 else None, message.key(), message.value())


def place_of(message: Message) -> Place:
    """The topic and partition of a message."""
    return (message.topic(), message.partition())


class Client(threading.Thread):
    """Repeats `step` until it is told to end. The first exception ends it too."""

    def __init__(self, name: str, bootstrap: str) -> None:
        super().__init__(name=name, daemon=True)
        self.settings = {"bootstrap.servers": bootstrap, "client.id": name, "log_level": 0, "error_cb": self._on_error,
                         "reconnect.backoff.max.ms": 1000}
        self.ending = threading.Event()
        # How often the cluster has confirmed something.
        self.progress = 0
        # What the client did not retry.
        self.errors: list[str] = []
        # For the message about a client that makes no progress.
        self.last_failure = ""

    def _on_error(self, error: KafkaError) -> None:
        # The others are notices about connections, which the client opens again.
        if error.fatal():
            self.errors.append(str(error))

    def run(self) -> None:
        try:
            self.begin()
            while not self.ending.is_set():
                self.step()
            self.end()
        except Exception as error:  # noqa: BLE001
            self.errors.append(repr(error))

    def begin(self) -> None:
        """Runs before the first step."""

    def step(self) -> None:
        """Does a little work."""
        raise NotImplementedError

    def end(self) -> None:
        """Finishes what the steps began."""


class Writer(Client):
    """An idempotent producer with acks=all."""

    def __init__(self, topic: str, bootstrap: str, settings: dict[str, Any] | None = None) -> None:
        super().__init__(f"writer of {topic}", bootstrap)
        self.topic = topic
        self.producer = Producer({**self.settings, "enable.idempotence": True, "acks": "all", **(settings or {})})
        self.sent = 0
        self.acknowledged: dict[Place, list[Record]] = defaultdict(list)

    def send(self) -> None:
        """Sends the next record. Some records of the compacted topic are tombstones."""
        number = self.sent
        self.sent += 1
        value = None if self.topic == COMPACTED and number % 7 == 0 else f"{self.topic} {number}"
        self.producer.produce(self.topic, value, f"key {number % KEYS}", number % PARTITIONS, on_delivery=self.delivered)

    def delivered(self, error: KafkaError | None, message: Message) -> None:
        """Takes a delivery report."""
        if error is not None:
            self.errors.append(str(error))
        else:
            self.keep(place_of(message), record_of(message))

    def keep(self, place: Place, record: Record) -> None:
        """Notes an acknowledged record."""
        self.acknowledged[place].append(record)
        # One partition that works must not hide another that does not.
        self.progress = min(len(self.acknowledged[self.topic, number]) for number in range(PARTITIONS))

    def step(self) -> None:
        for _ in range(PARTITIONS):
            self.send()
        self.producer.poll(0)
        time.sleep(0.02)

    def end(self) -> None:
        if left := self.producer.flush(STUCK_SECONDS):
            self.errors.append(f"{left} records were never acknowledged")


class Transactor(Writer):
    """A transactional producer. It aborts every third transaction, after its records are stored."""

    def __init__(self, bootstrap: str) -> None:
        super().__init__(TRANSACTIONAL, bootstrap, {"transactional.id": "upgrade", "transaction.timeout.ms": 300_000})
        self.open: list[tuple[Place, Record]] = []
        self.aborted: set[bytes | None] = set()

    def keep(self, place: Place, record: Record) -> None:
        self.open.append((place, record))

    def begin(self) -> None:
        _retried(self.producer.init_transactions)

    def step(self) -> None:
        self.producer.begin_transaction()
        for _ in range(2 * PARTITIONS):
            self.send()
        self.end()
        if self.progress % 3 == 2:
            _retried(self.producer.abort_transaction)
            self.aborted.update(record.value for _, record in self.open)
        else:
            _retried(self.producer.commit_transaction)
            for place, record in self.open:
                self.acknowledged[place].append(record)
        self.open.clear()
        self.progress += 1
        time.sleep(0.02)


def _retried(call: Callable[[float], object]) -> None:
    """Repeats a call of a transactional producer while the client says that it may be repeated."""
    until = time.monotonic() + STUCK_SECONDS
    while True:
        try:
            call(STUCK_SECONDS)
            return
        except KafkaException as error:
            if not error.args[0].retriable() or time.monotonic() > until:
                raise


class Reader(Client):
    """The only member of a group, with read_committed. It commits all that it reads."""

    def __init__(self, bootstrap: str) -> None:
        super().__init__("reader", bootstrap)
        self.settings |= {"group.id": GROUP, "enable.auto.commit": False, "auto.offset.reset": "earliest",
                          "isolation.level": "read_committed"}
        # Set, it makes a new member take over, which has to go on from the committed offsets.
        self.hand_over = threading.Event()
        self.read: dict[Place, set[Record]] = defaultdict(set)
        self.uncommitted: dict[Place, int] = {}
        self.committed: dict[Place, int] = {}
        # How many records it got from below a committed offset.
        self.repeated: Counter[Place] = Counter()

    def begin(self) -> None:
        self.consumer = Consumer(self.settings)
        self.consumer.subscribe([PLAIN, TRANSACTIONAL])

    def step(self) -> None:
        for message in self.consumer.consume(1000, 0.1):
            if error := message.error():
                self.errors.append(str(error))
                continue
            place = place_of(message)
            self.read[place].add(record_of(message))
            self.uncommitted[place] = message.offset() + 1
            if message.offset() < self.committed.get(place, 0):
                self.repeated[place] += 1
        if self.uncommitted:
            self._commit()
        if self.hand_over.is_set() and not self.uncommitted:
            self.hand_over.clear()
            self.end()
            self.begin()

    def _commit(self) -> None:
        offsets = [TopicPartition(*place, offset) for place, offset in self.uncommitted.items()]
        try:
            errors = [done.error for done in self.consumer.commit(offsets=offsets, asynchronous=False) if done.error]
        except KafkaException as error:
            errors = [error.args[0]]
        self.errors += [f"commit: {error}" for error in errors if error.code() not in COMMIT_AGAIN]
        if not errors:
            self.committed |= self.uncommitted
            self.uncommitted = {}
            self.progress += 1

    def end(self) -> None:
        self.consumer.close()


class Load:
    """All clients."""

    def __init__(self, bootstrap: str) -> None:
        self.bootstrap = bootstrap
        self.writers: list[Writer] = []
        self.transactor = Transactor(bootstrap)
        self.reader = Reader(bootstrap)
        # The clients of other protocols, once they run.
        self.others: list[Client] = []

    @property
    def clients(self) -> list[Client]:
        """All that have to make progress."""
        return [*self.writers, self.reader, *self.others]

    def admin(self) -> AdminClient:
        """A new admin client, which knows nothing of earlier restarts."""
        return AdminClient({"bootstrap.servers": self.bootstrap, "log_level": 0})

    def start(self) -> None:
        """Creates the first topics and starts their clients."""
        self.add(Writer(PLAIN, self.bootstrap))
        self.add(Writer(COMPACTED, self.bootstrap))
        self.add(self.transactor)
        self.reader.start()

    def add(self, writer: Writer) -> None:
        """Creates a writer's topic and starts the writer."""
        admin = self.admin()
        topic = NewTopic(writer.topic, PARTITIONS, 3, config=COMPACTION if writer.topic == COMPACTED else {})
        admin.create_topics([topic], operation_timeout=30)[writer.topic].result(STUCK_SECONDS)
        self.writers.append(writer)
        writer.start()

    def progress(self, steps: int) -> Callable[[], str]:
        """A condition for `UpgradableCluster.wait`: each client gets this many more confirmations."""
        goals = [(client, client.progress + steps) for client in self.clients]

        def missing() -> str:
            if gone := [client.name for client in self.clients if not client.is_alive()]:
                raise Stuck(f"the {gone[0]} has given up")
            return ", ".join(f"the {it.name} makes no progress{it.last_failure}" for it, goal in goals if it.progress < goal)

        return missing

    def unread(self) -> str:
        """A condition for `UpgradableCluster.wait`, after the writers have stopped: the group has committed everything."""
        for writer in self.writers:
            for place, records in writer.acknowledged.items():
                last = max((record.offset or 0 for record in records), default=-1)
                if place[0] in (PLAIN, TRANSACTIONAL) and self.reader.committed.get(place, 0) <= last:
                    return f"the group has not committed {place} beyond offset {last}"
        return ""

    def stop(self, clients: list[Client]) -> None:
        """Lets these clients finish their work."""
        for client in clients:
            client.ending.set()
        for client in clients:
            client.join(2 * STUCK_SECONDS)
            if client.is_alive():
                raise Stuck(f"the {client.name} does not end")
