"""What survives SIGKILL: of all nodes, and of a stream's leader under load."""

import asyncio
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import confluent_kafka as kafka
import nats
from nats.js.api import ConsumerConfig
from nats.js.errors import KeyWrongLastSequenceError

from clients.jetstream.portable import raises
from clients.jetstream.scene import WRONG_LAST_SEQUENCE, Scene, fetch, fetch_available, sequences
from harness.lab import PATIENCE_SECONDS, expect

WRITERS = 4
# How many updates must win before the kill, and again after it.
WINS_PER_PHASE = 50
# After this long a client repeats a request that may have gone to the dead node.
RETRY_SECONDS = 1
# A call that ends with one of these may have taken effect or not.
UNKNOWN_OUTCOME = (nats.errors.Error, TimeoutError)


async def restart(scene: Scene) -> None:
    """Consumers, confirmed acknowledgements, removals, message ids and revisions survive a kill of all nodes."""
    js, name = scene.js, scene.name
    config = (await scene.add_stream(max_msgs_per_subject=2)).config
    await scene.publish("aaabccdef")
    await js.publish(f"{name}.g", b"g", headers={"Nats-Msg-Id": "once"})
    await js.update_stream(config, max_msgs_per_subject=10)
    await scene.api(f"STREAM.MSG.DELETE.{name}", {"seq": 4, "no_erase": True})
    await js.purge_stream(name, subject=f"{name}.c")
    kept = [2, 3, 7, 8, 9, 10]
    expect("the messages before the kill", await scene.stored(), kept)

    subscription = await js.pull_subscribe(f"{name}.>", "worker", config=ConsumerConfig(ack_wait=2))
    for message in await fetch(subscription, 4):
        if message.metadata.sequence.stream != 3:
            await message.ack_sync(PATIENCE_SECONDS)
    await js.add_consumer(name, durable_name="deleted")
    await js.delete_consumer(name, "deleted")
    bucket = await js.create_key_value(bucket=name, history=2, replicas=len(scene.ports))
    for value in (b"1", b"2", b"3"):
        await bucket.put("key", value)

    await scene.restart()
    js = scene.js
    expect("the messages after the kill", await scene.stored(), kept)
    ack = await js.publish(f"{name}.g", b"g", headers={"Nats-Msg-Id": "once"})
    expect("the answer to a repeated id", (ack.seq, ack.duplicate), (10, True))
    expect("the consumers", [info.name for info in await js.consumers_info(name)], ["worker"])

    subscription = await js.pull_subscribe_bind("worker", name)
    delivered = []
    for _ in range(3):
        delivered += await fetch(subscription, 1)
        await delivered[-1].ack_sync(PATIENCE_SECONDS)
    expect("the unacknowledged messages", sorted(sequences(delivered + await fetch_available(subscription))), [3, 9, 10])

    bucket = await js.key_value(name)
    expect("the history", [(entry.revision, entry.value) for entry in await bucket.history("key")], [(2, b"2"), (3, b"3")])
    expect("a stale update fails", await raises(KeyWrongLastSequenceError, bucket.update("key", b"4", last=2)), True)
    expect("the next revision", await bucket.update("key", b"4", last=3), 4)


class Race:
    """Writers that compare and set one subject, and a consumer of it. A body has the expected sequence and a unique attempt."""

    def __init__(self, scene: Scene) -> None:
        self.scene, self.subject = scene, f"{scene.name}.key"
        self.js = scene.connection.jetstream(timeout=RETRY_SECONDS)
        self.is_writing = True
        # The sequence and the body of each update that was acknowledged.
        self.won: list[tuple[int, bytes]] = []
        self.lost: set[bytes] = set()
        self.delivered: dict[int, bytes] = {}
        self.confirmed: set[int] = set()

    async def write(self, writer: int) -> None:
        """Updates the subject again and again."""
        attempt = 0
        while self.is_writing:
            attempt += 1
            body = b""
            try:
                last = (await self.js.get_last_msg(self.scene.name, self.subject)).seq
                body = f"{last} {writer}-{attempt}".encode()
                ack = await self.js.publish(self.subject, body, headers={"Nats-Expected-Last-Subject-Sequence": str(last)})
                self.won.append((ack.seq, body))
            except UNKNOWN_OUTCOME as error:
                if getattr(error, "err_code", None) == WRONG_LAST_SEQUENCE:
                    self.lost.add(body)
                else:
                    await asyncio.sleep(0.05)

    async def consume(self, subscription: Any) -> None:
        """Acknowledges each delivery, and waits for the confirmation."""
        while True:
            try:
                messages = await fetch_available(subscription)
            except UNKNOWN_OUTCOME:
                await asyncio.sleep(0.05)
                continue
            # The whole pull was sent before any of its messages is confirmed, so it may have a message twice.
            expect("redeliveries after a confirmed acknowledgement", self.confirmed.intersection(sequences(messages)), set())
            for sequence, message in zip(sequences(messages), messages, strict=True):
                expect(f"the body of {sequence}", message.data, self.delivered.setdefault(sequence, message.data))
            await asyncio.gather(*map(self.acknowledge, messages))

    async def acknowledge(self, message: Any) -> None:
        """A reply with a status is no confirmation."""
        with suppress(*UNKNOWN_OUTCOME):
            if not (await message.ack_sync(RETRY_SECONDS)).headers:
                self.confirmed.add(message.metadata.sequence.stream)


async def eventually(what: str, is_done: Callable[[], bool]) -> None:
    """Waits while the other tasks go on."""
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not is_done():
        if time.monotonic() > deadline:
            raise RuntimeError(f"waited in vain for {what}")
        await asyncio.sleep(0.01)


def leader_of(scene: Scene) -> Any:
    """The node that leads the stream's topic."""
    metadata = kafka.Producer({"bootstrap.servers": scene.lab.brokers.bootstrap}).list_topics(scene.name, PATIENCE_SECONDS)
    port = metadata.brokers[metadata.topics[scene.name].partitions[0].leader].port
    return next(node for node in scene.lab.nodes if node.port == port)


async def failover(scene: Scene) -> None:
    """The leader dies under compare-and-set. No revision is won twice, nothing is lost, and nothing confirmed comes again."""
    await scene.add_stream()
    race = Race(scene)
    await scene.js.publish(race.subject, b"0 first")
    subscription = await scene.js.pull_subscribe(race.subject, "reader", config=ConsumerConfig(ack_wait=3))
    leader = leader_of(scene)

    async with asyncio.TaskGroup() as tasks:
        consumer = tasks.create_task(race.consume(subscription))
        writers = [tasks.create_task(race.write(writer)) for writer in range(WRITERS)]
        await eventually("updates before the kill", lambda: len(race.won) >= WINS_PER_PHASE)
        leader.kill()
        wins = len(race.won)
        await eventually("updates after the kill", lambda: len(race.won) >= wins + WINS_PER_PHASE)
        race.is_writing = False
        await asyncio.wait(writers)

        last = (await scene.js.stream_info(scene.name)).state.last_seq
        await eventually("the delivery of each message", lambda: race.delivered.keys() >= set(range(1, last + 1)))
        consumer.cancel()

    winners = Counter(body.split()[0] for _, body in race.won)
    expect("revisions that were won twice", [revision for revision, count in winners.items() if count > 1], [])
    expect("acknowledged updates that are lost", [won for won in race.won if race.delivered.get(won[0]) != won[1]], [])
    expect("refused updates that are stored", race.lost.intersection(race.delivered.values()), set())
    stale = [sequence for sequence, body in race.delivered.items() if int(body.split()[0]) != sequence - 1]
    expect("updates that are stored although their condition was wrong", stale, [])
    await asyncio.to_thread(leader.start)
