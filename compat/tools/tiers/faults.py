"""A bucket that is away, slow or full, that loses answers and objects, and leaders that die. No reader may skip."""

import random
import shutil
import subprocess
import threading
import time
from collections.abc import Callable
from functools import partial
from typing import Any

import confluent_kafka as kafka

from faults.contract.machine import SHIM, Faults
from harness import brokers, preload
from harness.lab import expect, until
from tools.tiers.history import trim
from tools.tiers.site import EARLIEST, EARLIEST_LOCAL, LAST_TIERED, RECORD_BYTES, TIERED, Site, numbers
from tools.tiers.store import Answer, Request, refusal

GRACE_SECONDS = 12
# No check lasts this long.
LONG_GRACE = {"remote.storage.delete.grace.ms": "86400000"}


def outage(site: Site) -> None:
    """Producers go on, readers wait, and nothing leaves the disks."""
    site.start()
    site.create("clicks")
    site.write("clicks", range(500))
    site.moved("clicks", 300)
    end = 500
    for words, fault in (("connection closed", lambda _: None),
                         ("QuotaExceeded", lambda it: refusal(403, "QuotaExceeded") if it.method == "PUT" else it.send()),
                         ("as it was stored", lambda it: (200, [("etag", '"1"')], b"") if it.method == "PUT" else it.send())):
        site.proxy.fault = fault
        reader, end = site.reader("clicks"), end + 500
        site.write("clicks", range(end - 500, end))
        until(f"'{words}' and the time that is left", lambda: words in (it := site.findings()) and "disks" in it)  # noqa: B023
        until("the metrics", lambda: site.metric("walser_bucket_failing") and site.metric("walser_bucket_lag_bytes"))
        expect("whether it has deleted what is not uploaded", site.offset("clicks", EARLIEST_LOCAL) <= end - 500, True)
        site.proxy.fault = None
        expect("the records", numbers(reader), list(range(end)))
        site.moved("clicks", end - 200)
        until("health", lambda: "bucket" not in site.findings())
    site.expected.append("the bucket fails")


def refused_reads(site: Site) -> None:
    """Each node's health names downloads that fail. The uploads of one topic go on while those of another fail."""
    site.start()
    site.create("clicks")
    site.write("clicks", range(500))
    site.moved("clicks", 400)
    time.sleep(1)
    folder = min(site.objects()).split("/")[2]
    site.proxy.fault = lambda it: refusal(403, "AccessDenied") if folder in it.path and it.method == "GET" else it.send()
    reader = site.reader("clicks")
    until("the finding", lambda: all("AccessDenied" in site.findings(it) for it in site.nodes))
    site.create("views")
    for topic in ("clicks", "views"):
        site.write(topic, range(500, 1_000))
    site.moved("views", 300)
    site.proxy.fault = None
    expect("the records", numbers(reader), list(range(1_000)))
    site.expected.append("the bucket fails")


def slow(site: Site) -> None:
    """A download outlives its fetch (Aiven #404), partitions load side by side (KAFKA-14915), and a small cache is enough."""
    site.start({"remote.storage.cache.bytes": str(10 << 20)})
    site.create("clicks", partitions=8)
    for partition in range(8):
        site.write("clicks", range(partition * 400, partition * 400 + 400), partition=partition)
        site.moved("clicks", 290, partition)
    running, most = set(), [0]

    def slowly(request: Request) -> Answer:
        if ".batches" in request.path:
            running.add(request.path)
            most[0] = max(most[0], len(running))
            time.sleep(0.5)
            running.discard(request.path)
        return request.send()

    time.sleep(1)
    site.proxy.fault, site.proxy.seen = slowly, []
    expect("the records", sorted(numbers(site.reader("clicks", partitions=8, **{"fetch.wait.max.ms": 20}), 8)), list(range(3_200)))
    expect("the downloads", sum(".batches" in path for _, path in site.proxy.seen), len(site.objects()))
    expect(f"whether {most} downloads ran at once", most[0] > 1, True)


def unreliable(site: Site) -> None:
    """The bucket loses answers, and lands writes and deletions late, while retention runs."""
    dice = random.Random(1)

    def fault(request: Request) -> Answer:
        if (throw := dice.random()) < 0.15:
            threading.Timer(dice.random() * 2, request.send).start()
            return None
        answer = request.send()
        return None if throw < 0.3 else answer

    site.start()
    site.create("clicks", "retention.bytes=15000000")
    site.proxy.fault = fault
    for first in range(0, 3_000, 300):
        site.write("clicks", range(first, first + 300))
        site.moved("clicks", first + 100)
    time.sleep(3)
    found = numbers(site.reader("clicks", 1_600))
    expect("the records", found, list(range(1_600, 3_000)))
    site.expected.append("the bucket fails")


def losses(site: Site) -> None:
    """A reader stops at a missing or damaged object, and goes on once that is back. A lost manifest is rebuilt."""
    site.start()
    site.create("clicks")
    site.write("clicks", range(1_500))
    site.moved("clicks", 1_300)
    name = sorted(site.objects())[1]
    content = site.store.ask("GET", name)[1]
    for words, harm in (("lacks", ("DELETE", name)), ("damaged", ("PUT", name, content[:99] + b"\0\1" + content[101:]))):
        site.restart()
        site.store.ask(*harm)
        reader, found = site.reader("clicks"), []
        while not (record := until("an answer", partial(reader.poll, 1))).error():
            found.append(int(record.key()))
        expect("the error", record.error().code(), kafka.KafkaError.INVALID_MSG)
        until("the finding", lambda: "lost_object" in (it := site.findings()) and words in it)  # noqa: B023
        site.store.ask("PUT", name, content)
        while len(found) < 1_500:
            record = until("an answer", partial(reader.poll, 1))
            found += [] if record.error() else [int(record.key())]
        expect("the records", found, list(range(1_500)))
        until("health", lambda: "lost_object" not in site.findings())
    for end in (1_500, 2_000):
        site.brokers.stop()
        for manifest in site.objects(".manifest"):
            site.store.ask("DELETE", manifest)
        site.brokers.start()
        site.write("clicks", range(1_500, end))
        site.moved("clicks", end - 200)
        expect("the records after a lost manifest", numbers(site.reader("clicks")), list(range(end)))
    site.expected.append("readers stop at these records")


def forked(site: Site) -> None:
    """A data directory goes back to a snapshot. A rebuilt manifest has the records that came after that, and not the forgotten ones."""
    site.start()
    site.create("clicks")
    site.write("clicks", range(300))
    site.moved("clicks", 150)
    data, snapshot = site.nodes[0].data, site.work / "snapshot"
    site.brokers.stop()
    subprocess.run(["cp", "-r", "--sparse=always", data, snapshot], check=True)
    for _ in range(2):
        site.brokers.start()
        site.brokers.stop()
    for first in (5_000, 300):
        site.brokers.start()
        site.walser("config", "set", "remote.storage.read.only=false")
        site.write("clicks", range(first, first + 900))
        site.moved("clicks", 1_000)
        site.brokers.stop()
        if snapshot.exists():
            shutil.rmtree(data)
            snapshot.rename(data)
    for manifest in site.objects(".manifest"):
        site.store.ask("DELETE", manifest)
    site.brokers.start()
    expect("the records", numbers(site.reader("clicks")), list(range(1_200)))


def copied(site: Site) -> None:
    """A cluster that starts from copies of the data directories changes no object, until a person says that it is the only one."""
    site.start()
    for topic in ("clicks", "views"):
        site.create(topic)
        site.write(topic, range(500))
        site.moved(topic, 300)
    site.brokers.stop()
    objects = site.objects("")
    for node in site.nodes:
        original = node.data.rename(node.data.with_name(f"{node.data.name}-original"))
        subprocess.run(["cp", "-r", "--sparse=always", original, node.data], check=True)
    # These wait for the last node, and are killed before they have led.
    for node in site.nodes[:-1]:
        node.spawn()
    time.sleep(2 * (len(site.nodes) > 1))
    site.restart()
    site.write("clicks", range(500, 1_000))
    site.walser("topic", "delete", "views", "--yes")
    site.restart()
    expect("the records", numbers(site.reader("clicks")), list(range(1_000)))
    time.sleep(1.5)
    expect("the objects, and the finding", (site.objects(""), "bucket_read_only" in site.findings()), (objects, True))
    site.walser("config", "set", "remote.storage.read.only=false")
    site.moved("clicks", 800)


def copy_of(site: Site) -> Site:
    """A second node with the same bucket, and a copy of the stopped node's data directory."""
    copy = Site(site.work / "copy" / site.prefix, 1, site.store, site.cleanup)
    subprocess.run(["cp", "-rT", "--sparse=always", site.nodes[0].data, copy.nodes[0].data], check=True)
    return copy


def disk_clone_of(site: Site) -> Site:
    """A copy of the stopped node that cannot tell that it is one."""
    clone = copy_of(site)
    # Only this file shows that the others are copies.
    next(clone.nodes[0].data.rglob("incarnation")).unlink()
    return clone


def announcements(site: Site) -> set[str]:
    """The names of the announced deletions."""
    return {it for it in site.store.sizes(site.prefix) if it.endswith(".deletion")}


def cloned(site: Site) -> None:
    """The clone of a whole disk deletes no object of the original, unless that is away for the whole grace period."""
    grace = {"remote.storage.delete.grace.ms": f"{GRACE_SECONDS}000"}
    site.start(grace)
    for topic in ("clicks", "views"):
        site.create(topic)
        site.write(topic, range(500))
        site.moved(topic, 300)
    site.brokers.stop()
    objects = site.objects().keys()

    clone = disk_clone_of(site)
    clone.start(grace)
    clone.walser("topic", "delete", "clicks", "--yes")
    trim(clone, "views", 400)
    until("the announcement", lambda: announcements(site))

    site.brokers.start()
    until("the findings", lambda: all("bucket_shared" in it.findings() for it in (site, clone)))
    time.sleep(GRACE_SECONDS + 2)
    expect("the objects that the original has lost", objects - site.objects().keys(), set())
    for topic in ("clicks", "views"):
        expect(f"the records of {topic}", numbers(site.reader(topic)), list(range(500)))

    site.brokers.stop()
    until("the deletion by the clone", lambda: objects - site.objects().keys())


def warned(site: Site, remove: Callable[[Site], object]) -> None:
    """A read-only original reports a deletion that its clone has announced, and cancels it only once it may write."""
    site.start(LONG_GRACE)
    site.create("clicks")
    site.write("clicks", range(500))
    site.moved("clicks", 400)
    site.walser("config", "set", "remote.storage.read.only=true")
    site.brokers.stop()
    # A recent announcement would delay that of the clone.
    for name in announcements(site):
        site.store.ask("DELETE", name)

    # The snapshot of a read-only cluster starts read-only.
    clone = disk_clone_of(site)
    clone.start(LONG_GRACE)
    until("the clone's finding", lambda: "bucket_read_only" in clone.findings())
    remove(clone)
    clone.walser("config", "set", "remote.storage.read.only=false")
    announced = until("the announcement", lambda: announcements(site))
    clone.brokers.stop()

    site.brokers.start()
    until("the original's finding", lambda: "bucket_deletion" in site.findings())
    expect("the announcements beside a read-only cluster", announcements(site), announced)

    site.walser("config", "set", "remote.storage.read.only=false")
    until("the cancellation", lambda: announced.isdisjoint(announcements(site)))
    until("the end of the finding", lambda: "bucket_deletion" not in site.findings())
    expect("the records", numbers(site.reader("clicks")), list(range(500)))


def warned_of_trim(site: Site) -> None:
    """The clone of a read-only original trims a topic."""
    warned(site, lambda clone: trim(clone, "clicks", 300))


def warned_of_deletion(site: Site) -> None:
    """The clone of a read-only original deletes a topic."""
    warned(site, lambda clone: clone.walser("topic", "delete", "clicks", "--yes"))


def overtaken(site: Site) -> None:
    """The clone of an older snapshot keeps the later uploads of its stopped original. A cluster that only restarts reports nothing."""
    site.start(LONG_GRACE)
    site.create("clicks")
    site.write("clicks", range(300))
    site.moved("clicks", 150)
    site.brokers.stop()
    clone = disk_clone_of(site)

    site.brokers.start()
    for first in range(300, 1_500, 300):
        site.write("clicks", range(first, first + 300))
        site.moved("clicks", first + 150)
    expect("whether a restart raises the finding", "bucket_ahead" in site.findings(), False)
    site.brokers.stop()

    clone.start(LONG_GRACE)
    until("the clone's finding", lambda: "bucket_ahead" in clone.findings())
    expect("whether the clone has become read-only", "bucket_read_only" in clone.findings(), False)

    objects = site.objects().keys()
    clone.walser("config", "set", "remote.storage.delete.grace.ms=0")
    clone.walser("topic", "delete", "clicks", "--yes")
    time.sleep(2)
    expect("the objects that the original has lost", objects - site.objects().keys(), set())
    clone.walser("config", "set", "remote.storage.delete.paused=false")
    until("the deletion", lambda: not site.objects())


def hasty(site: Site) -> None:
    """The grace period begins again after a step of the clock."""
    preload.require_dynamic(brokers.Broker.binary)
    Faults().save(clock := site.work / "faults")
    site.nodes[0].variables |= {"LD_PRELOAD": str(SHIM.ready() / "machine.so"), "MACHINE_FAULTS": str(clock)}
    site.start({"remote.storage.delete.grace.ms": "120000"})
    site.create("clicks")
    site.write("clicks", range(500))
    site.moved("clicks", 400)
    objects = site.objects().keys()
    site.walser("topic", "delete", "clicks", "--yes")

    # S3 refuses a clock that is 15 minutes off.
    for seconds in (200, 400):
        earlier = until("an announcement", lambda: announcements(site))
        Faults(clock_seconds=seconds).save(clock)
        until("its withdrawal", lambda: earlier.isdisjoint(announcements(site)))  # noqa: B023
    expect("the objects that are lost after the steps", objects - site.objects().keys(), set())

    site.walser("config", "set", "remote.storage.delete.grace.ms=2000")
    until("the deletion", lambda: not site.objects())


def staging(site: Site) -> None:
    """A read-only copy reads its history after the original has deleted the copy's manifest."""
    site.start()
    site.create("clicks")
    site.write("clicks", range(600))
    site.moved("clicks", 490)
    site.brokers.stop()
    copy = copy_of(site)
    manifests = site.objects(".manifest").keys()

    site.brokers.start()
    site.write("clicks", range(600, 1_200))
    until("the deletion of the old manifests", lambda: manifests.isdisjoint(site.objects(".manifest")))
    site.brokers.stop()

    objects = site.objects("")
    copy.start()
    expect("the records of the copy", numbers(copy.reader("clicks")), list(range(600)))
    expect("the objects", site.objects(""), objects)


def bounded(site: Site) -> None:
    """Retention bounds the disks while the bucket is away. Uploads go on afterwards."""
    site.start()
    site.create("clicks", f"retention.bytes={800 * RECORD_BYTES}")
    site.write("clicks", range(400))
    site.moved("clicks", 200)

    site.proxy.is_away = True
    site.write("clicks", range(400, 3_000))
    site.moved("clicks", 2_000)
    start = site.offset("clicks", EARLIEST)
    expect(f"whether the start {start} keeps the size", 2_000 <= start <= 2_210, True)

    site.proxy.is_away = False
    site.moved("clicks", 2_800)
    expect("the records", numbers(site.reader("clicks", 2_210)), list(range(2_210, 3_000)))
    site.expected.append("the bucket fails")


def unread_loss(site: Site) -> None:
    """Health names a lost object that nobody reads, until it is back."""
    site.start({"remote.storage.check.interval.ms": "1000"})
    site.create("clicks")
    site.write("clicks", range(1_000))
    site.moved("clicks", 800)
    name = sorted(site.objects())[1]
    content = site.store.ask("GET", name)[1]

    site.store.ask("DELETE", name)
    until("the finding", lambda: "lost_object" in site.findings())
    site.store.ask("PUT", name, content)
    until("health", lambda: "lost_object" not in site.findings())
    site.expected.append("readers stop at these records")


def deaths(site: Site) -> None:
    """A leader dies in each step of an upload (Redpanda #8959). A wiped node copies only the local part, and its segments
    end elsewhere (KAFKA-16511, Redpanda #1791).
    """
    site.start()
    site.create("clicks")
    steps = [("PUT", ".batches", False), ("PUT", ".batches", True), ("PUT", ".manifest", False), ("GET", ".manifest", True)]
    for turn, (method, ending, lands) in enumerate(steps):
        leader, is_reached, is_dead = site.leader("clicks"), threading.Event(), threading.Event()

        def hold(request: Request, step: Any = (method, ending, lands, is_reached, is_dead)) -> Answer:
            if request.method != step[0] or not request.path.endswith(step[1]) or step[4].is_set():
                return request.send()
            step[3].set()
            step[4].wait()
            return request.send() if step[2] else None

        site.proxy.fault = hold
        site.write("clicks", range(turn * 600, turn * 600 + 600))
        until("the step", is_reached.is_set)
        leader.kill()
        is_dead.set()
        site.moved("clicks", turn * 600 + 400)
        if turn % 2:
            shutil.rmtree(leader.data)
            leader.join = next(it.bootstrap for it in site.nodes if it.process)
            leader.settings = leader.settings | {"node.id": str(site.nodes.index(leader) + 1)}
        leader.start()
        site.brokers.settle()
        size = sum(it.stat().st_size for it in leader.data.glob("clicks-0/*.log"))
        expect(f"whether the {size} bytes of the replica are only the local part", size < 8 << 20, True)
    expect("the records", numbers(site.reader("clicks")), list(range(2_400)))


def unclean(site: Site) -> None:
    """A replica that lacks uploaded records takes over. They stay, and their offsets are not used again."""
    site.start()
    site.walser("topic", "create", "clicks", "--partitions=1", "--replication-factor=2", "--config=min.insync.replicas=1",
                "--config=remote.storage.enable=true", "--config=segment.bytes=1048576", "--config=local.retention.bytes=1")
    site.write("clicks", range(50))
    leader = site.leader("clicks")
    follower = next(it for it in site.nodes if it is not leader and (it.data / "clicks-0").exists())
    follower.kill()
    site.write("clicks", range(50, 800))
    until("the last upload", lambda: site.offset("clicks", EARLIEST_LOCAL) > 650)
    time.sleep(1)
    end = site.offset("clicks", LAST_TIERED) + 1
    leader.kill()
    follower.start()
    until("the recovery", lambda: site.run("topic", "recover", "--yes").returncode == 0 and "offline" not in site.findings(follower))
    site.write("clicks", range(1_000, 1_500))
    site.moved("clicks", end + 300)
    leader.start()
    site.brokers.settle()
    expect("the records", numbers(site.reader("clicks")), [*range(end), *range(1_000, 1_500)])


def unclean_delays(site: Site) -> None:
    """The leader moves a delayed record to an end that the next leader lacks. That one still delivers it."""
    site.start()
    site.walser("topic", "create", "reminders", "--partitions=1", "--replication-factor=2", "--config=min.insync.replicas=1",
                *(f"--config={it}" for it in (*TIERED, "delivery.delay=true")))
    site.write("reminders", range(9_999, 10_000), headers={"walser-deliver-after": "15000"})
    leader = site.leader("reminders")
    follower = next(it for it in site.nodes if it is not leader and (it.data / "reminders-0").exists())
    follower.kill()
    site.write("reminders", range(600))
    time.sleep(2)
    leader.kill()
    follower.start()
    until("the recovery", lambda: site.run("topic", "recover", "--yes").returncode == 0 and "offline" not in site.findings(follower))
    until("the delayed record", lambda: 9_999 in numbers(site.reader("reminders")))
    leader.start()
    site.write("reminders", range(1_000, 1_600))
    site.moved("reminders", 300)
