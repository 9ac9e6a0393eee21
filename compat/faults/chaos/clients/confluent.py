"""librdkafka's clients, through confluent-kafka: two idempotent producers, a tail, a group of two, and the final read."""

import os
import random
import threading
import time
from concurrent import futures
from typing import Any

import confluent_kafka
from confluent_kafka import KafkaError, TopicPartition

from faults.chaos import payload, places
from faults.chaos.clients.deadlocks import Watchdog
from faults.chaos.clients.worker import Worker
from faults.chaos.history import AGAIN, MEMBER, TAIL, Runs

UNSENT_MAX = 5000
BURST_MAX = 20
# Longer than any fault, so that a client gives up on a record only if the broker refuses it.
DELIVERY_MS_MAX = 300_000
# librdkafka's own timeouts end a commit long before this.
COMMIT_SECONDS_MAX = 90
# A producer is replaced now and then, because clients come and go.
PRODUCER_SECONDS = (20.0, 60.0)
GROUP = places.GROUPS["confluent"]
# By default librdkafka asks every five minutes who leads, and waits a minute for an answer of a frozen broker. Then most
# of a run would test its patience.
PATIENCE = {
    "reconnect.backoff.ms": 50, "reconnect.backoff.max.ms": 500, "retry.backoff.ms": 50, "retry.backoff.max.ms": 200,
    "topic.metadata.refresh.fast.interval.ms": 100, "topic.metadata.refresh.interval.ms": 1000,
    "socket.timeout.ms": 4000, "socket.connection.setup.timeout.ms": 1500, "log_level": 0,
}


def settings(worker: Worker) -> dict[str, Any]:
    """The settings that all clients of librdkafka share."""
    secured = worker.certificates.librdkafka_settings() if worker.certificates else {}
    return {"bootstrap.servers": worker.bootstrap, **PATIENCE, **secured}


class Clients:
    """All clients of this family."""

    def __init__(self) -> None:
        self.worker = Worker("confluent")
        self.common = {**settings(self.worker), "error_cb": self._callback(self._error)}
        self.delivered = 0

    def run(self) -> None:
        """Runs everything until the driver has heard enough."""
        producers = [threading.Thread(target=self._guarded, args=(self._produce, n, codec), daemon=True)
                     for n, codec in enumerate(("lz4", "none"))]
        tail = threading.Thread(target=self._guarded, args=(self._read, f"{TAIL}confluent"), daemon=True)
        members = [threading.Thread(target=self._guarded, args=(self._join, n), daemon=True) for n in range(2)]
        for thread in (*producers, tail, *members):
            thread.start()
        while any(thread.is_alive() for thread in producers):
            self.worker.say("sent", self.delivered)
            self.worker.history.flush()
            time.sleep(1)
        self.worker.say("sent", self.delivered)
        self.worker.say("stopped")
        tail.join()
        self.worker.ended.wait()
        if not self.worker.finishing.is_set():
            self._guarded(self._read, f"{AGAIN}confluent")
            self.worker.say("read")
        for thread in members:
            thread.join()
        self.worker.history.flush()

    def _guarded(self, work: Any, *arguments: object) -> None:
        try:
            work(*arguments)
        except Exception as error:  # an error in a thread must not go unnoticed
            self.worker.crashed(work.__name__.strip("_"), error)

    def _callback(self, work: Any) -> Any:
        """The client library loses what a callback raises, so it is caught before."""
        def guarded(*arguments: Any) -> None:
            try:
                work(*arguments)
            except Exception as error:
                self.worker.crashed("a callback", error)
        return guarded

    def _error(self, error: Any) -> None:
        if error.fatal() or error.name() == "_FATAL":
            self.worker.problem(f"a client failed for good: {error.str()}")
        else:
            self.worker.history.text("client", error.name(), error.str())

    # Producing.
    def _produce(self, number: int, codec: str) -> None:
        rng = random.Random(f"{self.worker.options.seed} {number}")
        # Twice the mean pause, for bursts of half the maximum on average.
        pause_max = BURST_MAX / self.worker.options.rate
        while not self.worker.stopping.is_set():
            name, counts = self.worker.producer(True), [0] * len(places.PLACES)
            acks = Runs(self.worker.history, "ack")
            producer = confluent_kafka.Producer({
                **self.common, "enable.idempotence": True, "acks": "all", "compression.type": codec, "linger.ms": 5 * number,
                "message.timeout.ms": DELIVERY_MS_MAX, "request.timeout.ms": 3000,
            })
            ends = time.monotonic() + rng.uniform(*PRODUCER_SECONDS)
            while not self.worker.stopping.is_set() and time.monotonic() < ends:
                if len(producer) < UNSENT_MAX:
                    place, burst = rng.randrange(len(places.PLACES)), rng.randrange(1, BURST_MAX)
                    self._send(producer, acks, payload.Id(name, place, counts[place]), burst, rng)
                    counts[place] += burst
                producer.poll(0)
                acks.flush()
                time.sleep(rng.uniform(0, pause_max))
            left = producer.flush(60)
            acks.flush()
            if left:
                self.worker.problem(f"{left} records not acknowledged 60 s after the last one was sent")

    def _send(self, producer: Any, acks: Runs, first: payload.Id, burst: int, rng: random.Random) -> None:
        topic, partition = places.PLACES[first.place]
        self.worker.history.note("send", first.producer, first.place, first.number, burst)
        for n in range(burst):
            record = first._replace(number=first.number + n)
            producer.produce(topic, payload.value(record, payload.size(rng)), partition=partition,
                             on_delivery=self._delivered(acks, record))

    def _delivered(self, acks: Runs, record: payload.Id) -> Any:
        def note(error: Any, message: Any) -> None:
            if error is None:
                self.delivered += 1
                # None: the broker knew the batch as a repeated one, and no longer where it is.
                offset = -1 if message.offset() is None else message.offset()
                acks.add(record.place, offset, record.producer, record.number)
                return
            self.worker.history.text("unknown", *record, 1, f"{error.name()} {error.str()}")
            self.worker.problem(f"a delivery failed: {error.name()} {error.str()}")
        return self._callback(note)

    # Reading.
    def _note(self, reads: Runs, reader: str, message: Any) -> tuple[int, int]:
        """Notes a record; returns its place and the next offset there."""
        place = places.NUMBERS[message.topic(), message.partition()]
        found = self.worker.seen(reader, place, message.offset(), message.value())
        if found is not None:
            reads.add(place, message.offset(), *found)
        return place, message.offset() + 1

    def _read(self, reader: str) -> None:
        """Reads everything, and replaces a consumer that has deadlocked."""
        reads = Runs(self.worker.history, "read", reader)
        position = dict.fromkeys(range(len(places.PLACES)), 0)
        while not self._read_from(reader, reads, position):
            pass

    def _read_from(self, reader: str, reads: Runs, position: dict[int, int]) -> bool:
        """Reads from `position` on with one consumer; returns False if that deadlocks."""
        watchdog = Watchdog(self.worker, reader)
        # For a tail, an offset that is gone is a fault and not a reason to start over. The final read takes what there is.
        consumer = confluent_kafka.Consumer({
            **self.common, "group.id": "unused", "enable.auto.commit": False, "check.crcs": True,
            "auto.offset.reset": "earliest" if reader.startswith(AGAIN) else "error",
            "fetch.wait.max.ms": 100, "fetch.error.backoff.ms": 50, **watchdog.settings,
        })
        consumer.assign([TopicPartition(*places.PLACES[place], offset) for place, offset in position.items()])
        while not self.worker.has_read(position) and not self.worker.finishing.is_set():
            for message in consumer.consume(1000, 0.1):
                error: Any = message.error()
                if error is None:
                    place, due = self._note(reads, reader, message)
                    position[place] = due
                elif error.code() == KafkaError._AUTO_OFFSET_RESET or (error.code() >= 0 and not error.retriable()):
                    self.worker.problem(f"{reader}: {error.str()}")
                    return True
            reads.flush()
            if watchdog.gives_up(consumer):
                return False
        consumer.close()
        return True

    def _join(self, number: int) -> None:
        """Is a member of the group, and replaces a consumer that has deadlocked."""
        while not self._join_as(f"{MEMBER}{GROUP}.{number}"):
            pass

    def _join_as(self, reader: str) -> bool:
        """Reads and commits with one consumer; returns False if that deadlocks."""
        watchdog = Watchdog(self.worker, reader)
        # A commit never returns in a deadlock, so it needs a thread of its own.
        committer = futures.ThreadPoolExecutor(1)
        consumer = confluent_kafka.Consumer({
            **self.common, "group.id": GROUP, "enable.auto.commit": False, "auto.offset.reset": "earliest",
            "session.timeout.ms": 6000, "heartbeat.interval.ms": 500, "fetch.wait.max.ms": 100,
            "fetch.min.bytes": 10_000, "fetch.error.backoff.ms": 50, "partition.assignment.strategy": "range",
            **watchdog.settings,
        })

        def assigned(_: Any, given: Any) -> None:
            for place in given:
                self.worker.history.note("assigned", GROUP, reader, places.NUMBERS[place.topic, place.partition])

        consumer.subscribe(list(places.TOPICS), on_assign=assigned)
        reads = Runs(self.worker.history, "read", reader)
        while not self.worker.finishing.is_set():
            due = dict(self._note(reads, reader, message) for message in consumer.consume(500, 0.2)
                       if message.error() is None)
            reads.flush()
            if watchdog.gives_up(consumer):
                return False

            if due and not self._commit(committer, consumer, due):
                if watchdog.explains_a_hung_call(consumer):
                    return False
                self.worker.problem(f"{reader}: a commit has not returned within {COMMIT_SECONDS_MAX} s")
                break
        consumer.close()
        return True

    def _commit(self, committer: futures.Executor, consumer: Any, due: dict[int, int]) -> bool:
        """Commits and notes the outcome; returns False if the call hangs."""
        for place, offset in due.items():
            self.worker.history.note("commit", GROUP, place, offset)
        offsets = [TopicPartition(*places.PLACES[place], offset) for place, offset in due.items()]
        call = committer.submit(consumer.commit, offsets=offsets, asynchronous=False)
        try:
            done = call.result(COMMIT_SECONDS_MAX)
        except (confluent_kafka.KafkaException, futures.TimeoutError) as error:
            self.worker.history.text("client", "commit", error)
            done = []
        good = {places.NUMBERS[place.topic, place.partition] for place in done if place.error is None}
        for place, offset in due.items():
            self.worker.history.note("committed" if place in good else "uncertain", GROUP, place, offset)
        return call.done()


if __name__ == "__main__":
    Clients().run()
    # Without waiting for threads of the client library.
    os._exit(0)
