"""Restores of topics into the running cluster, and what both kinds of restore promise."""

import itertools
import threading
import time
from collections import Counter
from contextlib import closing
from datetime import UTC, datetime
from functools import partial

import confluent_kafka as kafka

from harness.lab import expect, until
from tools.tiers.backups import backup, begin, done, lose_all
from tools.tiers.history import trim
from tools.tiers.site import EARLIEST, Site, beside, numbers, refused
from tools.tiers.store import Answer, Request

ACCOUNTS = 6


def deleted(site: Site) -> None:
    """Deleted topics return with their offsets, settings, positions and waiting delayed records."""
    site.start()
    site.walser("topic", "create", "orders", "--partitions=2", "--config=max.message.bytes=2000000")
    site.walser("topic", "create", "reminders", "--partitions=1", "--config=delivery.delay=true")
    site.write("orders", range(100), partition=0)
    trim(site, "orders", 20)
    site.reader("orders").commit(offsets=[kafka.TopicPartition("orders", 0, 60)], asynchronous=False)

    site.walser("config", "set", "--group=jobs", "share.auto.offset.reset=earliest")
    with closing(kafka.ShareConsumer(site.client | {"group.id": "jobs"})) as share:
        share.subscribe(["orders"])
        accepted = until("records for the share group", lambda: list(share.poll(1)))[-1].offset() + 1
        share.commit_sync()
    site.write("orders", range(100, 110), partition=0)

    unfinished = kafka.Producer(site.client | {"transactional.id": "unfinished"})
    unfinished.init_transactions()
    unfinished.begin_transaction()
    site.write("orders", range(5_000, 5_005), unfinished, partition=1)

    site.write("reminders", range(1), headers={"walser-deliver-after": "100"})
    until("the first delayed record", lambda: numbers(site.reader("reminders")) == [0])
    site.write("reminders", range(2, 3), headers={"walser-deliver-after": "3600000"})
    site.write("reminders", range(1, 2), headers={"walser-deliver-after": "8000"})

    done(site, "create")
    until("the age of the backup", lambda: site.metric("walser_backup_age_seconds"))
    refused(backup(site, "restore", "--topics=orders"), "the topic orders exists")
    refused(backup(site, "restore", "--topics=order"), "no backup")
    for topic in ("orders", "reminders"):
        site.walser("topic", "delete", topic, "--yes")
    expect("the groups of the plan", done(site, "restore", "--topics=orders,rem*")["groups"], ["check", "jobs"])

    site.write("orders", range(110, 120), partition=1)
    expect("the start", site.offset("orders", EARLIEST), 20)
    expect("the committed records", sorted(numbers(site.reader("orders", partitions=2), 2)), list(range(20, 120)))
    expect("the records after the group's position", numbers(site.reader("orders", kafka.OFFSET_STORED)), list(range(60, 110)))
    with closing(kafka.ShareConsumer(site.client | {"group.id": "jobs"})) as share:
        share.subscribe(["orders"])
        offsets = until("the share group's next records", lambda: [it.offset() for it in share.poll(1) if it.partition() == 0])
        expect("the share group's position", offsets[0], accepted)

    until("the second delayed record", lambda: 1 in numbers(site.reader("reminders")))
    expect("the delayed records", numbers(site.reader("reminders")), [0, 1])
    described = site.walser("topic", "describe", "orders")[0]
    expect("the replicas", len(described["partitions"][0]["replicas"]), len(site.nodes))
    expect("whether it has its setting", "2000000" in str(described), True)
    expect("the mirrors that are left", site.walser("mirror", "status"), [])


def renamed(site: Site) -> None:
    """A topic returns beside its present self, as it was at a time inside a batch. Old records outlast its retention."""
    site.start()
    site.walser("topic", "create", "orders", "--partitions=1", "--config=retention.ms=-1")
    began = int(time.time()) - 10_000
    writer = kafka.Producer(site.client | {"linger.ms": 500})
    for number in range(100):
        writer.produce("orders", "order", str(number), timestamp=(began + number) * 1_000)
    writer.flush()
    site.write("orders", range(100, 110))
    site.reader("orders").commit(offsets=[kafka.TopicPartition("orders", 0, 90)], asynchronous=False)
    site.walser("config", "set", "--yes", "--topic=orders", "retention.ms=1h")
    done(site, "create")

    words = ("restore", "--topics=orders", "--as=earlier", f"--until={datetime.fromtimestamp(began + 41, UTC).isoformat()}")
    done(site, *words, "--dry-run")
    refused(site.run("topic", "describe", "earlier"), "earlier")
    expect("the retention that it lifts", done(site, *words)["lifted"], {"earlier": {"retention.ms": 3_600_000}})

    site.write("earlier", range(1_000, 1_001))
    time.sleep(1)
    expect("the records", numbers(site.reader("earlier")), [*range(42), 1_000])
    expect("those after the group's position", numbers(site.reader("earlier", kafka.OFFSET_STORED)), [1_000])
    expect("the records of the original", numbers(site.reader("orders")), list(range(110)))


def during_move(site: Site) -> None:
    """A topic that was backed up during a move returns without the replica that the move was adding."""
    def replicas(topic: str) -> int:
        return len(site.walser("topic", "describe", topic)[0]["partitions"][0]["replicas"])

    site.start()
    site.walser("topic", "create", "orders", "--partitions=1", "--replication-factor=1")
    site.write("orders", range(1_000))
    site.walser("config", "set", "balance.bytes.per.second=10000")
    # By default, a disk that is 85 % full gets no replica.
    site.walser("config", "set", "balance.disk.max.percent=100")
    site.walser("cluster", "remove", str(site.nodes.index(site.leader("orders")) + 1), "--no-wait")
    until("the start of the move", lambda: replicas("orders") == 2)
    done(site, "create")
    expect("the replicas after the backup", replicas("orders"), 2)

    done(site, "restore", "--topics=orders", "--as=again")
    expect("the replicas of the restored topic", replicas("again"), 1)


def kill_halfway(site: Site, *words: str) -> None:
    """Kills a restore that has got the first half of the objects of `orders`."""
    objects = sorted(it for it, size in site.objects().items() if size > 1 << 20)
    late = [it.rpartition("/")[2] for it in objects[len(objects) // 2:]]
    is_killed = threading.Event()

    def hold(request: Request) -> Answer:
        if request.path.endswith(tuple(late)):
            is_killed.wait()
        return request.send()

    site.proxy.fault, site.proxy.seen = hold, []
    process = begin(site, "restore", *words)
    until("the first half", lambda: any(path.endswith(late[2]) for _, path in site.proxy.seen))
    process.kill()
    process.wait()
    is_killed.set()
    site.proxy.fault, site.proxy.seen = None, []


def resumed(site: Site) -> None:
    """Both kinds of restore go on where they were killed. A half restored topic takes no records, loses none, and is no whole backup."""
    def expect_few_downloads() -> None:
        count = sum(path.endswith(".batches") for _, path in site.proxy.seen)
        expect(f"whether {count} downloads leave out the first objects", count < len(site.objects()) - 1, True)

    site.start()
    site.walser("topic", "create", "orders", "--partitions=1", "--config=segment.bytes=1048576")
    site.write("orders", range(5_000))
    done(site, "create")

    kill_halfway(site, "--topics=orders", "--as=again")
    refused(site.run("topic", "produce", "again", stdin="early\n"), "again")
    mirror = site.walser("mirror", "status")[0]["name"]
    for verb in ("promote", "resume", "delete"):
        refused(site.run("mirror", verb, mirror), "This is an unfinished restore")
    elsewhere = (str(site.work / "elsewhere"), f"--bootstrap-server={site.brokers.bootstrap}")
    refused(site.command("backup", "create", *elsewhere), "its restore is not finished")
    refused(site.command("backup", "restore", *elsewhere, "--topics=again"), "no topic matches 'again'")

    # The topic has no limit of its own, and the restore has not lifted this one yet.
    site.walser("config", "set", "--yes", "log.retention.bytes=1")
    site.restart()
    time.sleep(1)
    done(site, "restore", "--topics=orders", "--as=again")
    expect_few_downloads()
    expect("the records of the topic", numbers(site.reader("again")), list(range(5_000)))

    site.brokers.kill()
    site.nodes[0].data.rename(site.work / "lost")
    kill_halfway(site, f"--data-dir={site.nodes[0].data}")
    site.nodes[0].data.mkdir()
    lose_all(site)
    expect_few_downloads()
    site.brokers.start()
    expect("the records of the cluster", numbers(site.reader("orders")), list(range(5_000)))


def transfers(site: Site) -> None:
    """Transactions write to all partitions during the backups. Each is whole or absent in both kinds of restore."""
    site.start()
    site.walser("topic", "create", "accounts", f"--partitions={ACCOUNTS}")
    turns = itertools.count()
    committed = set[int]()

    def transfer(writer: kafka.Producer) -> None:
        turn = next(turns)
        writer.begin_transaction()
        for partition in range(ACCOUNTS):
            writer.produce("accounts", "transfer", str(turn), partition)
        writer.flush()
        if turn % 5:
            writer.commit_transaction()
            committed.add(turn)
        else:
            writer.abort_transaction()

    def expect_whole(topic: str, confirmed: set[int]) -> None:
        for partition in range(ACCOUNTS):
            site.write(topic, range(-1, 0), partition=partition)
        until("the end of all transactions", lambda: read(topic)[-1] == ACCOUNTS)

        found = read(topic)
        expect(f"the torn transactions in {topic}", [turn for turn, count in found.items() if count != ACCOUNTS], [])
        expect(f"the lost and the aborted ones in {topic}", (confirmed - found.keys(), found.keys() - committed), (set(), {-1}))

    def read(topic: str) -> Counter[int]:
        return Counter(numbers(site.reader(topic, partitions=ACCOUNTS), ACCOUNTS))

    writers = [kafka.Producer(site.client | {"transactional.id": f"teller-{it}", "linger.ms": 0, "retry.backoff.ms": 1}) for it in range(3)]
    for writer in writers:
        writer.init_transactions()
    with beside(partial(transfer, writers[0])), beside(partial(transfer, writers[1])), beside(partial(transfer, writers[2])):
        until("the first transactions", lambda: len(committed) > 20)
        backups = [(set(committed), done(site, "create")["id"]) for _ in range(4)]

    for turn, (confirmed, name) in enumerate(backups):
        done(site, "restore", f"--id={name}", "--topics=accounts", f"--as=copy-{turn}")
        expect_whole(f"copy-{turn}", confirmed)
    for confirmed, name in backups:
        lose_all(site, f"--id={name}")
        site.brokers.start()
        expect_whole("accounts", confirmed)


def history(site: Site) -> None:
    """After both kinds of restore, the history of a tiered topic is in the bucket, and not on the disks."""
    def expect_small_disks(topic: str) -> None:
        def sizes() -> list[int]:
            return [sum(it.stat().st_size for it in node.data.glob(f"{topic}-0/*.log")) for node in site.nodes]

        until(f"small replicas of {topic} on all nodes", lambda: all(0 < it < 6 << 20 for it in sizes()))
        expect(f"the records of {topic}", numbers(site.reader(topic)), list(range(3_000)))

    site.start()
    site.create("clicks")
    site.write("clicks", range(3_000))
    site.moved("clicks", 2_800)
    done(site, "create")

    done(site, "restore", "--topics=clicks", "--as=again")
    expect_small_disks("again")
    lose_all(site)
    site.brokers.start()
    expect_small_disks("clicks")
    expect("whether retention still waits", "retention_held" in site.findings(), True)
