"""The load on `ledger` and `table`, through confluent-kafka: transactions, single writes, and readers with read_committed.

Each key of `table` has one producer, so the order of its writes is known.
"""

import functools
import itertools
import os
import random
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any
from urllib.parse import quote_from_bytes

import confluent_kafka
from confluent_kafka import KafkaError, KafkaException, TopicPartition

from faults.chaos import places
from faults.chaos.clients.confluent import DELIVERY_MS_MAX, settings
from faults.chaos.clients.deadlocks import Watchdog
from faults.chaos.clients.worker import Worker
from faults.chaos.transactions.history import ABORTED, AGAIN, COMMITTED, DELETE, PUT, TAIL, TOMBSTONE

TRANSACTION_MS_MAX = 10_000
CALL_SECONDS_MAX = 10
# A transaction that took longer may have sent a request twice. The first copy may still arrive and end the next
# transaction, because the protocol cannot tell the two apart. A new producer epoch prevents that.
SUSPECT_SECONDS = 1
# How a transaction ends, and how often. Its successor fences a producer that crashes; the coordinator has to time out one
# that vanishes.
COMMIT, ABORT, CRASH, VANISH = "commit", "abort", "crash", "vanish"
ENDINGS = {COMMIT: 700, ABORT: 288, CRASH: 10, VANISH: 2}
# The longest pause of a producer is this many seconds, divided by `--rate`.
PAUSE_FACTOR = 40
UNSENT_MAX = 1000
RECENT_KEYS, WRITES_PER_KEY = 50, 4
# The cleaner comes to rest before the final read, which could otherwise get a value and miss its tombstone.
REST_SECONDS = 3


def _changes(rng: random.Random, prefix: str) -> Iterator[tuple[int, str, str]]:
    """Writes to `table` without end: partition, key, and put or delete.

    Most go to recent keys. Older keys are only deleted, so no later write hides a tombstone that a replica missed.
    """
    for count in itertools.count():
        newest = count // WRITES_PER_KEY
        key = rng.randint(max(newest - RECENT_KEYS, 0), newest)
        what = DELETE if rng.random() < 0.3 else PUT
        if rng.random() < 0.1:
            key, what = rng.randint(max(newest - 10 * RECENT_KEYS, 0), newest), DELETE
        yield key % places.PARTITIONS[places.TABLE], f"{prefix}{key}", what


def _word(data: bytes | None) -> str:
    """Any bytes as one field of the history."""
    return TOMBSTONE if data is None else quote_from_bytes(data[:60]) or "%"


class Clients:
    """All clients of these topics."""

    def __init__(self) -> None:
        self.worker = Worker("transactional")
        self.common = settings(self.worker)
        # Numbers both writes and transactions.
        self.numbers = itertools.count(1)
        self.committed = 0

    def run(self) -> None:
        """Runs everything until the driver has heard enough."""
        producers = [self._start(self._transact), self._start(self._write_singly)]
        tail = self._start(functools.partial(self._read, TAIL))
        while any(thread.is_alive() for thread in producers):
            self.worker.say("sent", self.committed)
            time.sleep(1)
        self.worker.say("stopped")
        tail.join()
        self.worker.ended.wait()
        if not self.worker.finishing.wait(REST_SECONDS):
            self._start(functools.partial(self._read, AGAIN)).join()
        # The rules would take a read that the driver broke off for lost records.
        if not self.worker.finishing.is_set():
            self.worker.say("read")
        self.worker.finishing.wait()
        self.worker.history.flush()

    def _start(self, work: Callable[[], None]) -> threading.Thread:
        def guarded() -> None:
            try:
                work()
            except Exception as error:  # an error in a thread must not go unnoticed
                self.worker.crashed("a client", error)

        thread = threading.Thread(target=guarded, daemon=True)
        thread.start()
        return thread

    # Producing.
    def _pause(self, rng: random.Random) -> None:
        time.sleep(rng.uniform(0, PAUSE_FACTOR / self.worker.options.rate))

    def _send(self, producer: Any, transaction: int, topic: str, change: tuple[int, str, str], **options: Any) -> None:
        (partition, key, what), number = change, next(self.numbers)
        self.worker.history.note("write", number, transaction, f"{topic}-{partition}", key, what)
        producer.produce(topic, str(number) if what == PUT else None, key, partition=partition, **options)

    def _transact(self) -> None:
        rng = random.Random(f"{self.worker.options.seed} transactions")
        changes, identity = _changes(rng, "t"), 0
        while not self.worker.stopping.is_set():
            producer = confluent_kafka.Producer({
                **self.common, "transactional.id": f"chaos-{identity}", "transaction.timeout.ms": TRANSACTION_MS_MAX,
                "request.timeout.ms": 3000, "linger.ms": 2,
            })
            try:
                producer.init_transactions(CALL_SECONDS_MAX)
                while not self.worker.stopping.is_set():
                    (ending,) = rng.choices(list(ENDINGS), list(ENDINGS.values()))
                    began = time.monotonic()
                    self._one_transaction(producer, rng, changes, ending)
                    identity += ending == VANISH
                    if ending in (CRASH, VANISH) or time.monotonic() - began > SUSPECT_SECONDS:
                        break
                    self._pause(rng)
            except KafkaException as error:
                # A fault may outlast a transaction. The next producer ends what this one left open.
                self.worker.history.text("client", "transaction", error)
                self._pause(rng)

    def _one_transaction(self, producer: Any, rng: random.Random, changes: Iterator[tuple[int, str, str]], ending: str) -> None:
        transaction = next(self.numbers)
        if ending != COMMIT:
            # Whatever fails from here on, nobody asks for a commit.
            self.worker.history.note("outcome", transaction, ABORTED)
        producer.begin_transaction()
        for _ in range(rng.randint(2, 4)):
            self._send(producer, transaction, places.LEDGER, (rng.randrange(places.PARTITIONS[places.LEDGER]), "k", PUT))
        for change in itertools.islice(changes, rng.randint(1, 4)):
            self._send(producer, transaction, places.TABLE, change)
        # An abort would otherwise drop the records before they reach a broker.
        producer.flush(CALL_SECONDS_MAX)
        # Faults should meet open transactions.
        time.sleep(rng.uniform(0, 0.1))
        if ending == COMMIT:
            producer.commit_transaction(CALL_SECONDS_MAX)
            self.worker.history.note("outcome", transaction, COMMITTED)
            self.committed += 1
        elif ending == ABORT:
            producer.abort_transaction(CALL_SECONDS_MAX)

    def _write_singly(self) -> None:
        rng = random.Random(f"{self.worker.options.seed} single writes")
        changes = _changes(rng, "s")
        producer = confluent_kafka.Producer({**self.common, "enable.idempotence": True, "request.timeout.ms": 3000,
                                             "message.timeout.ms": DELIVERY_MS_MAX})
        while not self.worker.stopping.is_set():
            for change in itertools.islice(changes, rng.randint(1, 7) if len(producer) < UNSENT_MAX else 0):
                number = next(self.numbers)
                self._send(producer, number, places.TABLE, change, on_delivery=functools.partial(self._delivered, number))
            producer.poll(0)
            self._pause(rng)
        left = producer.flush(60)
        if left:
            self.worker.problem(f"{left} records not acknowledged 60 s after the last one was sent")

    def _delivered(self, transaction: int, error: Any, _: Any) -> None:
        if error is None:
            self.worker.history.note("outcome", transaction, COMMITTED)
        else:
            self.worker.problem(f"a delivery failed: {error.name()} {error.str()}")

    # Reading.
    def _read(self, reader: str) -> None:
        """Reads everything, and replaces a consumer that has deadlocked."""
        position = dict.fromkeys(range(len(places.TRANSACTIONAL)), 0)
        while not self._read_from(reader, position):
            pass

    def _read_from(self, reader: str, position: dict[int, int]) -> bool:
        """Reads from `position` on with one consumer; returns False if that deadlocks."""
        watchdog = Watchdog(self.worker, reader)
        consumer = confluent_kafka.Consumer({
            **self.common, "group.id": "unused", "enable.auto.commit": False, "check.crcs": True,
            "isolation.level": "read_committed", "enable.partition.eof": True,
            "auto.offset.reset": "earliest" if reader == AGAIN else "error", "fetch.wait.max.ms": 200,
            "fetch.min.bytes": 10_000, "fetch.error.backoff.ms": 50, **watchdog.settings,
        })
        consumer.assign([TopicPartition(*places.TRANSACTIONAL[place], offset) for place, offset in position.items()])
        while not self.worker.has_read(position) and not self.worker.finishing.is_set():
            for message in consumer.consume(1000, 0.2):
                error: Any = message.error()
                name: Any = message.topic(), message.partition()
                offset: Any = message.offset()
                if error is None:
                    self.worker.history.note("got", reader, "{}-{}".format(*name), offset, _word(message.key()),
                                             _word(message.value()))
                    position[places.TRANSACTIONAL.index(name)] = offset + 1
                elif error.code() == KafkaError._PARTITION_EOF:
                    # The last offsets may be markers or aborted records, which no reader gets.
                    position[places.TRANSACTIONAL.index(name)] = offset
                elif error.code() == KafkaError._AUTO_OFFSET_RESET or (error.code() >= 0 and not error.retriable()):
                    self.worker.problem(f"{reader}: {error.str()}")
                    return True
            if watchdog.gives_up(consumer):
                return False
        consumer.close()
        return True


if __name__ == "__main__":
    Clients().run()
    # Without waiting for threads of the client library.
    os._exit(0)
