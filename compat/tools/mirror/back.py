"""The checklist of a promotion, and the way back to the former source."""

import shutil
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

import confluent_kafka as kafka

from harness import brokers
from harness.lab import expect, until
from tools.mirror.pair import Pair, Side, refused

PARTITIONS = 3


def process(side: Side, count: int, group: str = "billing") -> list[int]:
    """A member of a group takes so many records, commits, and leaves."""
    found: list[int] = []
    with closing(kafka.Consumer(side.client | {"group.id": group, "enable.auto.commit": False, "auto.offset.reset": "earliest"})) as member:
        member.subscribe(["orders"])

        def take() -> bool:
            found.extend(int(it.value()) for it in member.consume(count - len(found), 0.5) if not it.error())
            return len(found) == count

        until(f"{count} records", take)
        member.commit(asynchronous=False)
    return found


def spread(side: Side, numbers: range, writer: Any = None) -> Any:
    """Gives the partitions different shares of the numbers. Returns the producer."""
    for partition, share in enumerate(([0], [1, 2], [3, 4, 5])):
        writer = side.write("orders", (it for it in numbers if it % 6 in share), writer, partition=partition)
    return writer


def everything(side: Side) -> list[list[int]]:
    """The committed numbers of each partition."""
    return [side.read("orders", partition=it) for it in range(PARTITIONS)]


def there_and_back(pair: Pair) -> None:
    """A group moves there and back with a backlog each time, and processes each record once. The first run is killed."""
    old, new = pair.start()
    old.create("orders", "max.message.bytes=2000", partitions=PARTITIONS)
    small = {"batch.size": 1_000, "enable.idempotence": True}
    spread(old, range(100), kafka.Producer(old.client | small))
    processed = process(old, 60)
    pair.mirror()
    back = ("mirror", "copy-back", "old", f"--target-config={pair.sources / 'old.properties'}")
    refused(new.run(*back, "--yes"), "Only a promoted mirror")
    new.walser("mirror", "promote", "--yes", "old")

    spread(new, range(100, 200), new.begin("shop")).commit_transaction()
    spread(new, range(90_000, 90_050), new.begin("shop")).abort_transaction()
    spread(new, range(200, 6_000), kafka.Producer(new.client | small))
    processed += process(new, 3_000)
    newcomer = process(new, 10, "newcomer")
    refused(new.run("mirror", "copy-back", "old", f"--target-server={new.brokers.bootstrap}", "--yes"), "the mirror's source was")
    refused(new.run(*back), "give --yes")
    with closing(new.reader("billing")) as member:
        member.subscribe(["orders"])
        until("the member", lambda: (member.poll(0.1), member.assignment())[1])
        refused(new.run(*back, "--yes"), "billing has members here")

    before = sum(map(len, old.stored("orders", 2)))
    with subprocess.Popen([brokers.Broker.binary, *back, "--yes", "-b", new.brokers.bootstrap], stderr=subprocess.DEVNULL) as first:
        until("the first copies", lambda: sum(map(len, old.stored("orders", 2))) > before)
        first.send_signal(signal.SIGKILL)
    until("the second run", lambda: new.run(*back, "--yes").returncode == 0)
    expect("the records of a third run", new.walser(*back, "--yes")["records"], 0)
    expect("the partitions", everything(old), everything(new))

    spread(old, range(6_000, 6_100), kafka.Producer(old.client | small))
    processed += process(old, 6_100 - len(processed))
    expect("the processed records", sorted(processed), list(range(6_100)))
    expect("those of a group that began here", sorted(newcomer + process(old, 6_090, "newcomer")), list(range(6_100)))


def two_runs(pair: Pair) -> None:
    """Two runs at once copy each record once, and the status does not warn of their copies."""
    old, new = pair.start()
    old.create("orders")
    old.write("orders", range(5))
    pair.mirror()
    new.walser("mirror", "promote", "--yes", "old")
    new.write("orders", range(5, 10))

    back = ("mirror", "copy-back", "old", f"--target-server={old.brokers.bootstrap}", "--yes")
    with ThreadPoolExecutor(3) as pool:
        outcomes = list(pool.map(lambda _: new.run(*back), range(3)))

    expect("the records", old.read("orders"), list(range(10)))
    expect("whether a run succeeds", any(it.returncode == 0 for it in outcomes), True)
    old.write("orders", [99])
    until("a warning of only the last record", lambda: "offsets 10 to 10" in str(new.walser("mirror", "status", "old")))


def late_at_source(pair: Pair) -> None:
    """A producer has stayed at the source. The group gets its record there, and the command says that others come twice."""
    old, new = pair.start()
    old.create("orders")
    old.write("orders", range(5))
    pair.mirror()
    new.walser("mirror", "promote", "--yes", "old")
    old.write("orders", [99])
    new.write("orders", range(5, 10))
    new.commit("billing", "orders", 7)

    outcome = new.walser("mirror", "copy-back", "old", f"--target-server={old.brokers.bootstrap}", "--yes")
    expect("the note", ["a second time" in it for it in outcome["notes"]], [True])
    expect("what the group gets", old.read("orders", kafka.OFFSET_STORED, "billing"), [99, *range(5, 10)])


def topics_left(pair: Pair) -> None:
    """The command names each topic that it does not copy: one outside the mirror's patterns, and one that was created again."""
    old, new = pair.start()
    old.create("orders")
    old.create("orders-eu")
    new.walser("mirror", "create", "old", "--topics=orders*")
    until("both copies", lambda: len(new.walser("mirror", "status", "old")["partitions"]) == 2)
    new.walser("mirror", "promote", "--yes", "old")
    new.walser("topic", "delete", "orders-eu", "--yes")
    new.create("orders-eu")
    new.create("refunds")

    outcome = new.walser("mirror", "copy-back", "old", f"--target-server={old.brokers.bootstrap}", "--yes")
    notes = "\n".join(outcome["notes"])
    expect("whether the recreated topic is named", "the records of orders-eu stay here" in notes, True)
    expect("whether the new topic is named", "only this cluster has the topic refunds" in notes, True)
    expect("the number of notes", len(outcome["notes"]), 2)


def table_back(pair: Pair) -> None:
    """A deletion returns although compaction has removed its tombstone. A later run does not repeat what the source has compacted."""
    old, new = pair.start()
    old.create("prices", "cleanup.policy=compact", "delete.retention.ms=100", "segment.ms=100", "min.cleanable.dirty.ratio=0.01")
    old.write("prices", [1], key="gone")
    old.write("prices", [2], key="kept")
    pair.mirror()
    new.walser("mirror", "promote", "--yes", "old")

    def compact(side: Side, number: int, removed: set[int]) -> None:
        writer = kafka.Producer(side.client)
        until("the compaction", lambda: side.write("prices", [number], writer, key="changed") and not removed & set(side.read("prices")))

    writer = kafka.Producer(new.client)
    writer.produce("prices", None, "gone")
    writer.flush()
    compact(new, 3, {1, -1})
    back = ("mirror", "copy-back", "old", f"--target-server={old.brokers.bootstrap}", "--yes")
    new.walser(*back)
    compact(old, 4, {1, 3})
    expect("the records of a later run", new.walser(*back)["records"], 0)
    expect("the values", set(old.read("prices")) - {-1}, {2, 4})


def diverged(pair: Pair) -> None:
    """The source has returned from a snapshot with other records. After a forced promotion, no way leads back."""
    old, new = pair.start()
    data, snapshot = old.nodes[0].data, pair.work / "snapshot"
    old.create("orders")
    old.brokers.stop()
    subprocess.run(["cp", "-r", "--sparse=always", data, snapshot], check=True)
    old.start()
    old.write("orders", range(5))
    pair.mirror()
    pair.equal("orders")

    old.brokers.kill()
    new.walser("mirror", "promote", "old", "--force", "--yes")
    shutil.rmtree(data)
    snapshot.rename(data)
    old.start()
    old.write("orders", range(100, 110))
    refused(new.run("mirror", "copy-back", "old", f"--target-server={old.brokers.bootstrap}", "--yes"), "another record at offset 0")


def checklist(pair: Pair) -> None:
    """A promotion names the groups, topics and records that would not be as they are at the source."""
    old, new = pair.start()
    for topic in ("orders", "other"):
        old.create(topic)
        old.write(topic, range(10))
    for group in ("forgotten", "copied-gone", "copied-active"):
        old.commit(group, "orders", 4)
    old.commit("unrelated", "other", 4)
    new.walser("mirror", "create", "old", "--topics=orders", "--groups=copied-*")
    until("the offset", lambda: new.committed("copied-gone", "orders")[0] == 4)
    pair.equal("orders")
    old.walser("group", "delete", "--yes", "copied-gone")
    old.trim("orders", 3)

    with closing(old.reader("copied-active")) as member:
        member.subscribe(["orders"])
        until("the member", lambda: (member.poll(0.1), member.assignment())[1])
        found = {it["kind"]: it["text"] for it in new.walser("mirror", "promote", "old", "--dry-run")["checklist"]}
    wanted = {"group_active": "copied-active",
              "group_not_copied": "backlog of 6; first run: walser mirror set old --groups 'copied-*,forgotten'",
              "group_deleted": "copied-gone", "records_deleted": "orders has 3 offsets", "topic_left_out": "other", "never_follows": "users"}
    expect("the checklist", {kind: wanted.get(kind, "?") in text for kind, text in found.items()}, dict.fromkeys(wanted, True))

    done = new.run("mirror", "promote", "--yes", "old")
    expect("the promotion of a script", (done.returncode, "warning: the group forgotten" in done.stderr), (0, True))
