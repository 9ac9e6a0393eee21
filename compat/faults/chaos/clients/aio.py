"""aiokafka, which shares no code with librdkafka: an idempotent producer, a tail and a group of two."""

import asyncio
import functools
import logging
import os
import random
import time
from typing import Any

import aiokafka
from aiokafka import ConsumerRebalanceListener, TopicPartition
from aiokafka.errors import IncompatibleBrokerVersion, KafkaError, OffsetOutOfRangeError

from faults.chaos import payload, places, tls
from faults.chaos.clients.worker import Worker
from faults.chaos.history import MEMBER, TAIL, Runs

UNSENT_MAX = 2000
BURST_MAX = 10
PRODUCER_SECONDS = (20.0, 60.0)
FLUSH_SECONDS_MAX = 60
# Without a pause, consumers fetch and commit each record alone, and take a third of a core from the nodes.
POLL_SECONDS = 0.15
GROUP = places.GROUPS["aiokafka"]
# The client waits this long for a broker that does not answer; by default 40 s.
REQUEST_MS_MAX = 4000
PATIENCE = {"request_timeout_ms": REQUEST_MS_MAX, "retry_backoff_ms": 100, "metadata_max_age_ms": 2000}


class Listener(ConsumerRebalanceListener):
    """Notes what a member of the group gets."""

    def __init__(self, worker: Worker, reader: str) -> None:
        self._worker, self._reader = worker, reader

    def on_partitions_revoked(self, revoked: Any) -> None:
        """Does nothing: uncommitted records come again."""

    def on_partitions_assigned(self, assigned: Any) -> None:
        """The partitions that the member has now."""
        for place in assigned:
            self._worker.history.note("assigned", GROUP, self._reader, places.NUMBERS[place.topic, place.partition])


class Clients:
    """All clients of this family, on one event loop."""

    def __init__(self) -> None:
        self.worker = Worker("aiokafka")
        self.common: dict[str, Any] = {"bootstrap_servers": self.worker.bootstrap.split(","), **PATIENCE}
        if self.worker.certificates is not None:
            self.common |= {"security_protocol": "SSL", "ssl_context": tls.context(self.worker.certificates)}
        self.delivered = 0

    async def run(self) -> None:
        """Runs everything until the driver has heard enough."""
        producer = asyncio.create_task(self._guarded(self._produce()))
        tail = asyncio.create_task(self._guarded(self._read()))
        members = [asyncio.create_task(self._guarded(self._join(n))) for n in range(2)]
        while not producer.done():
            self.worker.say("sent", self.delivered)
            self.worker.history.flush()
            await asyncio.wait([producer], timeout=1)
        self.worker.say("sent", self.delivered)
        self.worker.say("stopped")
        await tail
        self.worker.say("read")
        await asyncio.gather(*members)
        self.worker.history.flush()

    async def _guarded(self, work: Any) -> None:
        try:
            await work
        except Exception as error:  # an error in a task must not go unnoticed
            self.worker.crashed(work.__name__.strip("_"), error)

    # Producing.
    async def _produce(self) -> None:
        rng = random.Random(f"{self.worker.options.seed} aiokafka")
        while not self.worker.stopping.is_set():
            await self._one_producer(rng)

    async def _one_producer(self, rng: random.Random) -> None:
        """One producer, until it fails or has lived long enough. After a failure its later records could not be told from
        a gap, so an application has to start a new one as well."""
        name, counts = self.worker.producer(True), [0] * len(places.PLACES)
        acks, waiting, failed = Runs(self.worker.history, "ack"), set[Any](), asyncio.Event()

        def settled(record: payload.Id, future: Any) -> None:
            waiting.discard(future)
            error = future.exception()
            if error is None:
                self.delivered += 1
                acks.add(record.place, future.result().offset, record.producer, record.number)
                return
            failed.set()
            self.worker.history.text("unknown", record.producer, record.place, record.number, 1, repr(error))

        # Twice the mean pause, for bursts of half the maximum on average.
        pause_max = BURST_MAX / self.worker.options.rate
        producer = aiokafka.AIOKafkaProducer(enable_idempotence=True, acks="all", linger_ms=5, compression_type="gzip",
                                             **self.common)
        if not await self._started(producer):
            return
        ends = time.monotonic() + rng.uniform(*PRODUCER_SECONDS)
        while not self.worker.stopping.is_set() and not failed.is_set() and time.monotonic() < ends:
            place, burst = rng.randrange(len(places.PLACES)), rng.randrange(1, BURST_MAX)
            if len(waiting) < UNSENT_MAX:
                self.worker.history.note("send", name, place, counts[place], burst)
                for number in range(counts[place], counts[place] + burst):
                    record = payload.Id(name, place, number)
                    topic, partition = places.PLACES[place]
                    try:
                        future = await producer.send(topic, payload.value(record, payload.size(rng)), partition=partition)
                    except KafkaError as error:
                        self.worker.history.text("unknown", name, place, number, 1, repr(error))
                        failed.set()
                        break
                    waiting.add(future)
                    future.add_done_callback(functools.partial(settled, record))
                counts[place] += burst
            acks.flush()
            await asyncio.sleep(rng.uniform(0, pause_max))
        try:
            await asyncio.wait_for(producer.stop(), FLUSH_SECONDS_MAX)
        except (TimeoutError, KafkaError) as error:
            self.worker.problem(f"a producer did not end: {error!r}")
        await asyncio.sleep(0)
        acks.flush()

    async def _started(self, client: Any) -> bool:
        """Starts a client; while it cannot reach the cluster, it is tried again later."""
        try:
            await client.start()
        except KafkaError as error:
            self.worker.history.text("client", "start", repr(error))
            await client.stop()
            await asyncio.sleep(0.2)
            return False
        return True

    # Reading.
    async def _consumer(self, **config: object) -> Any:
        while True:
            consumer = aiokafka.AIOKafkaConsumer(enable_auto_commit=False, fetch_max_wait_ms=100, check_crcs=True,
                                                 **self.common, **config)
            if await self._started(consumer):
                return consumer

    def _note(self, reads: Runs, reader: str, batches: Any) -> dict[int, int]:
        """Notes what was read; returns the next offset of each place."""
        due = {}
        for where, records in batches.items():
            place = places.NUMBERS[where.topic, where.partition]
            for record in records:
                found = self.worker.seen(reader, place, record.offset, record.value)
                if found is not None:
                    reads.add(place, record.offset, *found)
                due[place] = record.offset + 1
        reads.flush()
        return due

    async def _close(self, consumer: Any) -> None:
        """Closes a consumer, which may raise what its own tasks raised."""
        try:
            await consumer.stop()
        except (KafkaError, asyncio.CancelledError) as error:
            self.worker.history.text("client", "close", repr(error))

    async def _batches(self, consumer: Any) -> Any:
        """The next records; None after an error of the client that only a new client gets over."""
        await asyncio.sleep(POLL_SECONDS)
        try:
            return await consumer.getmany(timeout_ms=200, max_records=1000)
        except IncompatibleBrokerVersion as error:
            # It could not ask any broker for its versions, because all were down.
            self.worker.history.text("client", "starts again", repr(error))
        except OffsetOutOfRangeError:
            raise
        except KafkaError as error:
            self.worker.flaw(f"a consumer failed: {error!r}")
        return None

    async def _read(self) -> None:
        reader, position = f"{TAIL}aiokafka", dict.fromkeys(range(len(places.PLACES)), 0)
        reads = Runs(self.worker.history, "read", reader)
        while not self.worker.has_read(position) and not self.worker.finishing.is_set():
            # An offset that is gone is a fault and not a reason to start over.
            consumer = await self._consumer(auto_offset_reset="none")
            consumer.assign([TopicPartition(*place) for place in places.PLACES])
            for place, offset in position.items():
                consumer.seek(TopicPartition(*places.PLACES[place]), offset)
            while not self.worker.has_read(position) and not self.worker.finishing.is_set():
                batches = await self._batches(consumer)
                if batches is None:
                    break
                position.update(self._note(reads, reader, batches))
            await self._close(consumer)

    async def _join(self, number: int) -> None:
        reader = f"{MEMBER}{GROUP}.{number}"
        reads = Runs(self.worker.history, "read", reader)
        while not self.worker.finishing.is_set():
            consumer = await self._consumer(group_id=GROUP, auto_offset_reset="earliest", session_timeout_ms=6000,
                                            heartbeat_interval_ms=500)
            consumer.subscribe(list(places.TOPICS), listener=Listener(self.worker, reader))
            while not self.worker.finishing.is_set():
                batches = await self._batches(consumer)
                if batches is None:
                    break
                due = self._note(reads, reader, batches)
                if due:
                    await self._commit(consumer, due)
            await self._close(consumer)

    async def _commit(self, consumer: Any, due: dict[int, int]) -> None:
        for place, offset in due.items():
            self.worker.history.note("commit", GROUP, place, offset)
        try:
            await consumer.commit({TopicPartition(*places.PLACES[place]): offset for place, offset in due.items()})
            outcome = "committed"
        except (KafkaError, ValueError) as error:
            self.worker.history.text("client", "commit", repr(error))
            outcome = "uncertain"
        for place, offset in due.items():
            self.worker.history.note(outcome, GROUP, place, offset)


if __name__ == "__main__":
    # Its warnings are about the faults that the driver makes.
    logging.getLogger("aiokafka").setLevel(logging.CRITICAL)
    asyncio.run(Clients().run())
    # Without waiting for threads.
    os._exit(0)
