"""One check for each trap of a mirror (docs/design/mirrors.md). Each brings the trap about at the source."""

import shutil
import subprocess
import time
from contextlib import closing
from urllib.request import urlopen

import confluent_kafka as kafka

from harness.lab import expect, until
from tools.mirror.pair import Pair, refused


def epochs(pair: Pair) -> None:
    """The source's epochs pass those of the mirror, whose leaders die meanwhile. A restore skips 10,000 epochs."""
    old, new = pair.start()
    old.create("orders")
    old.write("orders", range(100))
    pair.mirror()
    pair.equal("orders")
    for turn in (1, 2):
        place = str(pair.work / f"backup-{turn}")
        old.walser("backup", "create", place)
        old.brokers.kill()
        shutil.rmtree(old.nodes[0].data)
        subprocess.run([old.nodes[0].binary, "backup", "restore", place, f"--data-dir={old.nodes[0].data}"], check=True, capture_output=True)
        old.start()
        until("the other cluster id", lambda: "is now the cluster" in new.reasons())
        new.walser("mirror", "resume", "old")
        (leader := new.leader("orders")).kill()
        old.write("orders", range(turn * 100, turn * 100 + 100))
        until("the records", lambda: len(new.read("orders")) == turn * 100 + 100)  # noqa: B023
        leader.start()
        new.brokers.settle()
        pair.equal("orders")


def producers(pair: Pair) -> None:
    """Both clusters give out the same producer ids. No new batch counts as a repetition, or is fenced, at any replica."""
    old, new = pair.start()
    old.create("orders")
    for number in range(6):
        old.write("orders", [number])
    for _ in range(3):
        old.write("orders", [6], old.begin("shop")).commit_transaction()
    pair.mirror()
    pair.equal("orders")
    new.walser("mirror", "promote", "--yes", "old")
    taken = {int.from_bytes(it[43:51]) for it in new.stored("orders")[0].values()}
    for number in range(10, 20):
        if number == 12:
            new.restart()
        if number == 11:
            (leader := new.leader("orders")).kill()
        writer = kafka.Producer(new.client | {"enable.idempotence": True, "bootstrap.servers": new.nodes[0].bootstrap})
        new.write("orders", [number], writer if number == 10 else None)
        if number == 11:
            leader.start()
    new.write("orders", [20], new.begin("shop")).commit_transaction()
    # A commit is answered before its marker is written.
    until("the committed record", lambda: 20 in new.read("orders"))
    used = {int.from_bytes(it[43:51]) for at, it in new.stored("orders")[0].items() if at >= 12}
    expect("whether an id was used again", bool(taken & used), True)
    expect("the records", new.read("orders"), [*range(6), 6, 6, 6, *range(10, 21)])


def forced(pair: Pair) -> None:
    """The source dies with an open transaction, and with a group that is ahead of the copy."""
    old, new = pair.start()
    old.create("orders")
    old.create("large")
    old.write("orders", range(10))
    writer = old.write("orders", range(100, 105), old.begin("shop"))
    old.write("orders", range(10, 20))
    pair.mirror()
    pair.equal("orders")
    refused(new.run("mirror", "promote", "--yes", "old", "--wait=2s"), "orders-0 has an open transaction")
    new.walser("mirror", "resume", "old")
    new.walser("mirror", "pause", "old")
    new.walser("mirror", "set", "old", "--rate=1KiB")
    time.sleep(0.5)
    old.walser("bench", "produce", "large", "--size=1000", "--records=5000")
    old.commit("billing", "large", 5_000)
    new.walser("mirror", "resume", "old")
    until("a lower offset", lambda: 0 < new.committed("billing", "large")[0] < 5_000)
    old.commit("trial", "orders", 2)
    until("the offset of the other group", lambda: new.committed("trial", "orders")[0] == 2)
    old.brokers.kill()
    del writer
    until("the absence of the source", new.reasons)
    new.commit("trial", "orders", 7)
    until("the group that has gone on", lambda: "trial is at offset 7 of orders-0 here, and was at 2" in new.reasons())
    refused(new.run("mirror", "promote", "old"), "Only --force")
    refused(done := new.run("mirror", "promote", "old", "--force"), "give --yes")
    expect("the warnings", [it in done.stderr for it in ("aborts its open transactions", "large-0 lacks", "trial is at offset 7")], [True] * 3)
    new.walser("mirror", "promote", "old", "--force", "--yes")
    new.write("orders", [20])
    expect("the records", new.read("orders"), list(range(21)))
    end = next(it["end"] for it in new.status()["partitions"] if it["topic"] == "large")
    expect("whether the group is within the copy", new.committed("billing", "large")[0] <= end, True)


def tombstones(pair: Pair) -> None:
    """The source drops a tombstone, and deletes records, while the mirror is paused. Only a person lets it go on."""
    old, new = pair.start()
    compacted = ("cleanup.policy=compact", "delete.retention.ms=1000", "segment.ms=100", "min.cleanable.dirty.ratio=0.01")
    old.create("prices", *compacted)
    for topic in ("orders", "unused", "later"):
        old.create(topic)
    for topic in ("prices", "orders", "later"):
        old.write(topic, [1], key="gone")
    pair.mirror()
    old.walser("config", "set", "--topic=later", *compacted)
    until("the change that waits", lambda: "later has cleanup.policy" in new.reasons())
    pair.equal("prices")
    pair.equal("orders")
    new.walser("mirror", "pause", "old")
    for topic in ("orders", "unused"):
        old.write(topic, range(6, 10), old.write(topic, range(2, 6)))
        old.trim(topic, 5)
    writer = kafka.Producer(old.client)
    for topic in ("prices", "later"):
        writer.produce(topic, None, "gone")
        until("the end of the tombstone", lambda: old.write(topic, [2], writer, key="kept") and not {1, -1} & set(old.read(topic)))  # noqa: B023
    new.walser("mirror", "resume", "old")
    stops = ("prices stopped: the copy was behind", "later stopped: the copy", "orders stopped: the source has deleted", "unused stopped")
    until("the stops", lambda: all(it in new.reasons() for it in stops))
    expect("the finding", "mirror_stopped" in urlopen(f"http://{new.http[0]}/api/v1/health").read().decode(), True)
    for more in ((), ("--dry-run",)):
        refused(new.run("mirror", "promote", "old", *more), "have stopped")
    new.walser("mirror", "resume", "old", "--skip-missing")
    until("the rest", lambda: new.read("orders") == [1, 6, 7, 8, 9] and 2 in new.read("prices"))
    new.walser("mirror", "pause", "old")
    old.write("orders", [11], old.write("orders", [10]))
    old.trim("orders", 10)
    new.walser("mirror", "resume", "old")
    until("the gap, which shows before the stop", lambda: "the source has deleted the offsets 9 to 9" in new.reasons())
    new.walser("mirror", "resume", "old", "--skip-missing")
    until("the record after it", lambda: new.read("orders") == [1, 6, 7, 8, 9, 11])
    new.walser("mirror", "promote", "--yes", "old")


def trims(pair: Pair) -> None:
    """The copy of a topic for repartitioning follows the trims. Another copy skips no outcome of a transaction."""
    old, new = pair.start()
    topics, writer = ("orders", "app-repartition"), old.begin("shop")
    for topic in topics:
        old.create(topic, "retention.ms=-1")
        old.write(topic, range(5), writer)
    pair.mirror()
    for topic in topics:
        pair.equal(topic)
    new.walser("mirror", "pause", "old")
    writer.abort_transaction()
    writer.begin_transaction()
    for topic in topics:
        old.write(topic, range(10, 20), writer)
    writer.commit_transaction()
    for topic in topics:
        old.trim(topic, 6)
    new.walser("mirror", "resume", "old")
    until("the stop", lambda: "orders stopped" in new.reasons())
    new.walser("mirror", "resume", "old", "--skip-missing")
    until("the second stop", lambda: "orders stopped" in new.reasons() and "outcome of a copied transaction" in new.reasons())
    expect("the records after the gap", new.read("app-repartition"), list(range(10, 20)))
    old.trim("app-repartition", 11)
    until("the trim", lambda: new.read("app-repartition") == list(range(15, 20)), 90)


def rewritten(pair: Pair) -> None:
    """The source deletes a topic, recreates one, and returns from an old snapshot. The copy keeps all, and says why it stops."""
    old, new = pair.start()
    topics, data, snapshot = ("deleted", "recreated", "shorter", "longer", "same"), old.nodes[0].data, pair.work / "snapshot"
    for topic in topics:
        old.create(topic)
        old.write(topic, range(10))
    old.brokers.stop()
    subprocess.run(["cp", "-r", "--sparse=always", data, snapshot], check=True)
    old.start()
    old.commit("billing", "longer", 5)
    pair.mirror()
    until("the offset", lambda: new.committed("billing", "longer")[0] == 5)
    for topic in topics:
        old.write(topic, range(10, 10 if topic == "same" else 20))
        pair.equal(topic)
    new.walser("mirror", "pause", "old")
    old.brokers.kill()
    shutil.rmtree(data)
    snapshot.rename(data)
    old.start()
    for topic in topics[:2]:
        old.walser("topic", "delete", topic, "--yes")
    old.create("recreated")
    for topic, numbers in (("recreated", range(50)), ("longer", range(90, 100)), ("longer", range(5)), ("same", range(10, 20))):
        old.write(topic, numbers)
    old.commit("billing", "longer", 25)
    new.walser("mirror", "resume", "old")
    until("the stops", lambda: {it["topic"] for it in new.status()["partitions"] if it["state"] == "stopped"} == set(topics[:4]))
    pair.equal("same")
    for topic in topics:
        expect(f"the records of {topic}", new.read(topic), list(range(20)))
    expect("the offset in a stopped partition", new.committed("billing", "longer")[0], 5)
    new.walser("topic", "delete", "longer", "--yes")
    pair.equal("longer")


def hidden(pair: Pair) -> None:
    """Delayed records and the progress of a queue follow. A waiting record comes once, and only after the promotion."""
    old, new = pair.start()
    old.create("jobs")
    old.write("jobs", range(10))
    old.walser("config", "set", "--group=workers", "share.auto.offset.reset=earliest")
    with closing(kafka.ShareConsumer(old.client | {"group.id": "workers"})) as share:
        share.subscribe(["jobs"])
        until("the jobs", lambda: list(share.poll(1)))
        share.commit_sync()
    pair.mirror()
    pair.equal("jobs")
    old.walser("config", "set", "--topic=jobs", "delivery.delay=true")
    old.write("jobs", [10], headers={"walser-deliver-after": "300"})
    until("the first delayed record", lambda: 10 in new.read("jobs"))
    old.write("jobs", [11], headers={"walser-deliver-after": "3000"})
    pair.equal("jobs")
    until("the queue", lambda: new.run("group", "describe", "workers").returncode == 0)
    old.brokers.kill()
    time.sleep(3.5)
    expect("the records of the mirror", new.read("jobs"), list(range(11)))
    new.walser("mirror", "promote", "old", "--force", "--yes")
    until("the second delayed record", lambda: new.read("jobs") == list(range(12)))
    with closing(kafka.ShareConsumer(new.client | {"group.id": "workers"})) as share:
        share.subscribe(["jobs"])
        expect("the next job", until("the jobs", lambda: list(share.poll(1)))[0].value(), b"10")


def crashes(pair: Pair) -> None:
    """All nodes die at several moments of a promotion. It ends by itself, with all records and offsets."""
    old, new = pair.start()
    for turn, pause in enumerate((0.0, 1.2, 1.6, 0.0)):
        name, force = f"turn{turn}", ["--force", "--yes"] * (turn == 3)
        old.create(name, partitions=3)
        old.write(name, range(50), old.begin(name)).commit_transaction()
        writer = old.write(name, range(5), old.begin(name)) if force else None
        old.commit(name, name, 20)
        new.walser("mirror", "create", name, "--source=old", f"--topics={name}", f"--groups={name}")
        pair.equal(name)
        until("the offset", lambda: new.committed(name, name)[0] == 20)  # noqa: B023
        new.run("mirror", "promote", name, "--wait=1ms", *force)
        time.sleep(pause)
        new.restart()
        until("the promotion", lambda: new.status(name)["stage"] == "promoted")  # noqa: B023
        new.write(name, [50])
        expect("the records", new.read(name, kafka.OFFSET_STORED, name), list(range(20, 51)))
        del writer
