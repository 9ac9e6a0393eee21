"""Delayed delivery, while each node is killed in turn.

Idempotent and transactional producers write mixed, compressed batches. Every committed record must arrive once and
not early, also on a topic whose retention is shorter than the delay. Lateness is reported, not judged.
"""

import collections
import random
import time
from typing import Any

from clients.programs.stage import WAIT_SECONDS_MAX, Stage, expect, whole_lines

YEAR_MS = 365 * 24 * 3600 * 1000
# Delayed records of aborted transactions must not even show to these readers.
UNCOMMITTED = {"isolation.level": "read_uncommitted"}


class Input:
    """Writes records whose values are their names, and remembers when each is due."""

    def __init__(self, stage: Stage) -> None:
        self.plain = stage.producer({"compression.type": "zstd"})
        self.transactional = stage.producer({"transactional.id": "delays", "compression.type": "gzip"})
        self.transactional.init_transactions(WAIT_SECONDS_MAX)
        self.due: dict[str, float] = {}
        self._dice = random.Random(1)

    def _send(self, producer: Any, delay_ms: int, arrives: bool = True) -> None:
        name, due_ms = f"{self._dice.getrandbits(64):x}", int(time.time() * 1000) + delay_ms
        headers = self._dice.choice([{"walser-deliver-at": str(due_ms)}, {"walser-deliver-after": str(delay_ms)}])
        if arrives:
            self.due[name] = due_ms / 1000
        else:
            # A fixed time could pass while the producer retries.
            headers = {"walser-deliver-after": str(delay_ms)}
        producer.produce("timers", key=name, value=name, headers=headers if delay_ms else {})

    def write(self) -> None:
        """Writes records with no delay, short delays and a delay of a year."""
        self._send(self.plain, YEAR_MS, arrives=False)
        for delay_ms in (0, *self._dice.sample(range(200, 4000), 6)):
            self._send(self.plain, delay_ms)
        self.plain.poll(0)

    def transact(self) -> None:
        """Commits or aborts delayed records."""
        commits, producer = self._dice.choice([True, False]), self.transactional
        producer.begin_transaction()
        for delay_ms in (1, 500, 2000):
            self._send(producer, delay_ms, commits)
        producer.flush(WAIT_SECONDS_MAX)
        (producer.commit_transaction if commits else producer.abort_transaction)(WAIT_SECONDS_MAX)


def outlive_retention(stage: Stage) -> None:
    """Waits until retention has passed a waiting record, and then kills its leader."""
    stage.create("brief", "delivery.delay=true", "retention.ms=1000")
    producer = stage.producer()
    producer.produce("brief", value="survivor", partition=0, headers={"walser-deliver-after": "20000"})
    expect("unsent records", producer.flush(WAIT_SECONDS_MAX), 0)
    records = stage.follow("brief", {"auto.offset.reset": "earliest"})

    def partition() -> Any:
        return stage.walser("topic", "describe", "brief")[0]["partitions"][0]

    stage.progress("the log start", lambda: int(partition()["start"] or 0), 2)
    # The delivered record has to stay until the reader has found the new leader.
    stage.walser("topic", "alter", "--yes", "brief", "--config", "retention.ms=3600000")
    address = next(it["address"] for it in stage.walser("cluster", "status")["nodes"] if it["node"] == partition()["leader"])

    def arrive() -> None:
        stage.eventually(lambda: expect("the topic brief", [it.value() for _, it in records], [b"survivor"]))

    stage.kill_node(arrive, next(node for node in stage.cluster.each() if node.bootstrap == address))
    arrive()


def check(stage: Stage) -> str:
    """Runs without faults first, to measure the lateness."""
    stage.create("timers", "delivery.delay=true")
    records, given = stage.follow("timers", UNCOMMITTED), Input(stage)

    def arrived() -> collections.Counter[str]:
        return collections.Counter(record.value().decode() for _, record in records)

    def lateness_ms() -> list[float]:
        return sorted(1000 * (at - given.due[it.value().decode()]) for at, it in records if it.headers())

    def catch_up() -> None:
        wanted = set(given.due)
        stage.eventually(lambda: expect("records that have not arrived", len(wanted - set(arrived())), 0))

    # The clients connect first.
    given.write()
    catch_up()
    with stage.repeating(given.write, 0.05):
        stage.progress("records", lambda: len(records), 1500)
        calm = lateness_ms()
        with stage.repeating(given.transact, 0.3):
            for node in stage.cluster.each():
                catch_up()
                stage.kill_node(catch_up, node)
    catch_up()
    outlive_retention(stage)
    once = dict.fromkeys(given.due, 1)
    expect("arrivals", dict(arrived()), once)
    expect("early records", [ms for ms in lateness_ms() if ms < 0], [])
    java = stage.java("consumer", "org.apache.kafka.tools.consumer.ConsoleConsumer", "--bootstrap-server", stage.bootstrap,
                      "--topic", "timers", "--from-beginning", "--isolation-level", "read_committed")
    stage.eventually(lambda: expect("what Java reads", dict(collections.Counter(whole_lines(java.out))), once))
    return (f"{len(once)} records, each once and none early; without faults late by {calm[len(calm) // 2]:.0f} ms "
            f"(median), {calm[len(calm) * 99 // 100]:.0f} ms (99th percentile)")
