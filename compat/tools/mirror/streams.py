"""A Streams application with exactly_once_v2 moves from Kafka, while leaders die on both sides.

Its output has to equal a batch computation, as in `compat/clients/programs`. Every update is written, so a lost or repeated one shows.
"""

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from types import SimpleNamespace
from typing import Any

import confluent_kafka as kafka

from clients.programs.stage import Fault, Program
from clients.programs.streams import GROUP, SERDE, Input
from harness.lab import expect, until
from tools.mirror.pair import Pair, Side

PARTITIONS, PATIENCE_SECONDS = 3, 300
OUTPUTS = ("counts", "windows", "joined")


def output(side: Side) -> dict[str, list[tuple[float, Any]]]:
    """The committed records of the application."""
    reader, ends = side.reader(), len(OUTPUTS) * PARTITIONS
    reader.assign([kafka.TopicPartition(topic, it, kafka.OFFSET_BEGINNING) for topic in OUTPUTS for it in range(PARTITIONS)])
    found: dict[str, list[tuple[float, Any]]] = {it: [] for it in OUTPUTS}
    while ends > 0 and (records := reader.consume(10_000, 2)):
        ends -= sum(bool(it.error()) for it in records)
        for record in (it for it in records if not it.error()):
            found[record.topic()].append((0, record))
    reader.close()
    return found


@contextmanager
def running(pair: Pair, side: Side, given: Any) -> Iterator[None]:
    """The application and its input work on one side. Both are stopped afterwards."""
    settings = {"application.id": GROUP, "bootstrap.servers": side.brokers.bootstrap, "state.dir": side.work / "state",
                "processing.guarantee": "exactly_once_v2", "default.key.serde": SERDE, "default.value.serde": SERDE,
                "statestore.cache.max.bytes": 0, "commit.interval.ms": 500, "session.timeout.ms": 10_000,
                "repartition.purge.interval.ms": 2_000, "producer.transaction.timeout.ms": 60_000}
    (file := side.work / "application.properties").write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    program, is_over = Program(side.work, "application", ["Application", str(file)]), threading.Event()
    pair.cleanup.callback(program.kill)
    program.start()
    given.producer = kafka.Producer(side.client | {"enable.idempotence": True, "partitioner": "murmur2_random"})

    def write() -> None:
        while not is_over.wait(0.05):
            given.write()

    (writing := threading.Thread(target=write)).start()
    try:
        yield
    finally:
        is_over.set()
        writing.join()
    expect("unsent records", given.producer.flush(PATIENCE_SECONDS), 0)
    program.check()
    if side is pair.old:
        # It leaves input unread, and perhaps a transaction that Kafka has to abort.
        program.kill()


def streams(pair: Pair) -> None:
    """The application restores its stores from the mirrored changelogs."""
    old, new = pair.start()
    for topic in ("lines", "labels", *OUTPUTS):
        old.create(topic, *["cleanup.policy=compact"] * (topic == "labels"), partitions=PARTITIONS)
    given = Input(SimpleNamespace(producer=lambda: None))  # type: ignore[arg-type]

    def advance(side: Side) -> None:
        count = len(output(side)["counts"])
        until("more output", lambda: len(output(side)["counts"]) > count + 200, PATIENCE_SECONDS)

    with running(pair, old, given):
        advance(old)
        pair.mirror()
        for topic in ("counts", "lines"):
            nodes = [side.leader(topic) for side in (old, new)]
            for node in nodes:
                node.kill()
            advance(new)
            for node in nodes:
                node.start()
            new.brokers.settle()
    until("the promotion", lambda: new.run("mirror", "promote", "--yes", "old", "--wait=20s").returncode == 0, PATIENCE_SECONDS)
    partitions = new.status()["partitions"]
    for it in partitions:
        if not it["topic"].endswith("-repartition"):
            pair.equal(it["topic"], it["partition"])
    old.brokers.kill()
    problem = [""]

    def is_right() -> bool:
        try:
            given.compare(output(new))
        except Fault as fault:
            problem[0] = str(fault)
            time.sleep(1)
            return False
        return True

    with running(pair, new, given):
        advance(new)
    try:
        until("the results", is_right, PATIENCE_SECONDS / 3)
    except RuntimeError:
        raise RuntimeError(problem[0]) from None
    print(f"{len(given.lines)} lines, {len(partitions)} partitions; the results equal the batch computation")
