"""Mirrors that wait for a long time: in a promotion, in a pause, or without records."""

import shutil
import subprocess
import time

import confluent_kafka as kafka

from harness.lab import expect, until
from tools.mirror.pair import Pair, refused


def held_up(pair: Pair) -> None:
    """While one partition holds a promotion up, the others go on copying."""
    old, new = pair.start()
    for topic in ("orders", "refunds"):
        old.create(topic)
    writer = old.write("orders", range(5), old.begin("shop"))
    pair.mirror()
    pair.equal("orders")
    refused(new.run("mirror", "promote", "--yes", "old", "--wait=1ms"), "goes on")
    for count in (1, 2):
        until("the seal", lambda: "sealed" in [it["state"] for it in new.status()["partitions"]])
        old.write("refunds", [count])
        until("the later record", lambda: count in new.read("refunds"))  # noqa: B023
    writer.commit_transaction()
    new.walser("mirror", "promote", "--yes", "old")
    expect("the records", (new.read("orders"), new.read("refunds")), (list(range(5)), [1, 2]))


def unconfirmed(pair: Pair) -> None:
    """Kafka has confirmed a record with `acks=1`, and shows it to no reader while a replica is away."""
    old, new = pair.start()
    old.create("orders", "min.insync.replicas=3")
    old.write("orders", [0])
    pair.mirror()
    pair.equal("orders")
    absent = next(it for it in old.nodes if it is not old.leader("orders"))
    absent.stop()
    old.write("orders", [1], kafka.Producer(old.client | {"acks": 1}))
    new.run("mirror", "promote", "--yes", "old", "--wait=1ms")
    until("the obstacle", lambda: "have not confirmed" in new.reasons())
    absent.start()
    new.walser("mirror", "promote", "--yes", "old")
    expect("the records", new.read("orders"), [0, 1])


def emptied(pair: Pair) -> None:
    """Retention has emptied the copy. The source then returns from a snapshot, and passes the copy's end with other records."""
    old, new = pair.old, pair.new
    old.start()
    new.start({"log.retention.check.interval.ms": "200"})
    topics, data, snapshot = ("same", "other"), old.nodes[0].data, pair.work / "snapshot"
    long_ago = int(time.time() - 7_200) * 1_000
    for topic in topics:
        old.create(topic)
        old.write(topic, range(10 if topic == "same" else 5), timestamp=long_ago)
    old.brokers.stop()
    subprocess.run(["cp", "-r", "--sparse=always", data, snapshot], check=True)
    old.start()
    old.write("other", range(5, 10), timestamp=long_ago)
    pair.mirror()
    for topic in topics:
        pair.equal(topic)
        new.walser("config", "set", "--yes", f"--topic={topic}", "retention.ms=3600000")
    until("retention", lambda: not new.read("same") and not new.read("other"))
    old.brokers.kill()
    shutil.rmtree(data)
    snapshot.rename(data)
    new.walser("mirror", "pause", "old")
    old.start()
    for topic in topics:
        old.write(topic, range(100, 110))
    new.walser("mirror", "resume", "old")
    until("the stop", lambda: "other stopped" in new.reasons())
    expect("the records", (new.read("same"), new.read("other")), (list(range(100, 110)), []))
    new.walser("config", "set", "--yes", "--topic=same", "retention.ms=1")
    until("retention", lambda: not new.read("same"))
    new.walser("config", "set", "--yes", "--topic=same", "retention.ms=3600000")
    time.sleep(1)
    new.restart()
    old.write("same", [110])
    until("the record after a retention that has gone up again", lambda: new.read("same") == [110])


def freed(pair: Pair) -> None:
    """Both clusters free what follows a delayed record. A paused mirror goes on if it has missed nothing, and stops otherwise."""
    old, new = pair.old, pair.new
    for side in (old, new):
        side.start({"log.retention.check.interval.ms": "200"})
    old.create("events", "delivery.delay=true", "retention.ms=3000", "segment.ms=500")
    old.write("events", [0], headers={"walser-deliver-after": "86400000"})
    pair.mirror()
    pair.equal("events")

    def write_and_free(numbers: range) -> None:
        old.write("events", numbers)
        until("the freeing", lambda: old.read("events") == [])

    write_and_free(range(1, 10))
    until("the freeing of the copy", lambda: new.read("events") == [])
    new.walser("mirror", "pause", "old")
    new.walser("mirror", "resume", "old")
    old.write("events", [10])
    until("the next record", lambda: new.read("events") == [10])

    new.walser("mirror", "pause", "old")
    write_and_free(range(11, 20))
    new.walser("mirror", "resume", "old")
    until("the stop", lambda: "before they were copied" in new.reasons())


def paused(pair: Pair) -> None:
    """Copied offsets outlast those of an idle group."""
    old, new = pair.old, pair.new
    old.start()
    new.start({"offsets.retention.minutes": "1", "offsets.retention.check.interval.ms": "1000"})
    old.create("orders")
    old.write("orders", range(10))
    old.commit("billing", "orders", 5)
    pair.mirror()
    until("the offset", lambda: new.committed("billing", "orders")[0] == 5)
    new.walser("mirror", "pause", "old")
    time.sleep(2)
    new.create("own")
    new.commit("idle", "own", 0)
    until("the end of the idle group", lambda: new.committed("idle", "own")[0] < 0, 120)
    expect("the copied offset", new.committed("billing", "orders")[0], 5)
