"""Backups while the bucket, the cluster or the command itself fails, and `prune` beside them."""

import hashlib
import itertools
import json
import random
import threading
import time
from functools import partial
from pathlib import Path

from confluent_kafka.admin import AdminClient, NewTopic

from harness.lab import expect, until
from harness.publishing import circumstances
from tools.tiers.backups import backup, begin, done, finish, lose_all
from tools.tiers.site import Site, beside, numbers, produce, refused
from tools.tiers.store import Answer, Request, refusal

PARTITIONS = 4
KILLS = 3
COMMAND_SECONDS_MAX = 900


def digest(folder: Path, size: int) -> str:
    """The hash of the first bytes of a log."""
    hashed = hashlib.sha256()
    for segment in sorted(folder.glob("*.log")):
        with segment.open("rb") as file:
            while part := file.read(min(size, 1 << 20)):
                hashed.update(part)
                size -= len(part)
    return hashed.hexdigest()


def endure(site: Site, megabytes: int, away_seconds: int, uploads_max: float) -> None:
    """One request in twenty fails, the bucket goes away, and the command is killed three times, all under load."""
    dice = random.Random(1)

    def fail_some(request: Request) -> Answer:
        throw = dice.random()
        if throw < 0.025:
            return refusal(503, "SlowDown")
        answer = request.send()
        return None if throw < 0.05 else answer

    def wait_for(share: float) -> None:
        until(f"{share:.0%} of the uploads", lambda: sum(site.proxy.received) > share * megabytes * 1e6, COMMAND_SECONDS_MAX)

    site.start()
    site.walser("topic", "create", "orders", f"--partitions={PARTITIONS}")
    for _ in range(10):
        produce(site, "orders", f"--records={megabytes * 100}")
    site.proxy.fault = fail_some

    began = time.monotonic()
    with beside(partial(produce, site, "orders", "--rate=1000", "--duration=2s")):
        for kill in range(1, KILLS + 1):
            process = begin(site, "create")
            wait_for(kill / (KILLS + 2))
            process.kill()

        process = begin(site, "create")
        wait_for((KILLS + 1) / (KILLS + 2))
        site.proxy.is_away = True
        time.sleep(away_seconds)
        site.proxy.is_away = False
        made = finish(process, COMMAND_SECONDS_MAX)
    uploads = sum(site.proxy.received) / made["bytes"]
    print(f"{made['bytes'] / 1e9:.2f} GB in {time.monotonic() - began:.0f} s; it has sent {uploads:.3f} times that", flush=True)
    expect(f"whether it has sent at most {uploads_max} times its size", uploads <= uploads_max, True)

    restored = site.work / "restored"
    plan = finish(begin(site, "restore", f"--data-dir={restored}"), COMMAND_SECONDS_MAX)
    count = sum(it["end"] for it in plan["partitions"] if it["topic"] == "orders")
    expect(f"whether its {count} records include all earlier ones", count > megabytes * 1_000, True)
    sizes = {it.name: sum(file.stat().st_size for file in it.glob("*.log")) for it in restored.glob("orders-*")}
    expect("whether the logs have the size of the backup", sum(sizes.values()) > 0.999 * made["bytes"], True)
    for name, size in sizes.items():
        expect(f"the bytes of {name}", digest(restored / name, size), digest(site.nodes[0].data / name, size))


def interrupted(site: Site) -> None:
    """A small bad night. The objects that are under way at a kill weigh more here."""
    endure(site, megabytes=400, away_seconds=3, uploads_max=1.6)


def bad_night(site: Site) -> None:
    """The same with 5 GB, and a bucket that is away for a minute."""
    endure(site, megabytes=5_000, away_seconds=60, uploads_max=1.1)
    print(circumstances("SeaweedFS 4.18"))


def churn(site: Site) -> None:
    """A backup to a slow bucket is complete while topics with records come and go."""
    site.start()
    site.walser("topic", "create", "orders", "--partitions=48")
    admin = AdminClient(site.client)
    jobs = itertools.count()

    def work() -> None:
        job = next(jobs)
        admin.create_topics([NewTopic(f"results-{job}", 1)])[f"results-{job}"].result()
        site.write(f"results-{job}", range(1))
        site.write("orders", range(100))
        if job >= 2:
            admin.delete_topics([f"results-{job - 2}"])[f"results-{job - 2}"].result()
        time.sleep(0.5)

    def slowly(request: Request) -> Answer:
        time.sleep(0.04)
        return request.send()

    site.proxy.fault = slowly
    with beside(work):
        time.sleep(2)
        done(site, "create")
    done(site, "verify")


def incomplete(site: Site) -> None:
    """A partition without a leader and a lost object hold up only their topics. Each result says what it lacks."""
    site.start()
    site.walser("topic", "create", "fragile", "--partitions=1", "--replication-factor=1")
    for topic in ("orders", "debug"):
        site.walser("topic", "create", topic, "--partitions=1")
    for topic, count in (("fragile", 10), ("orders", 20), ("debug", 300)):
        site.write(topic, range(count))

    site.leader("fragile").kill()
    site.leader("orders")
    refused(backup(site, "create", "--retry-for=5s"), "fragile-0 lacks the records from offset 0")
    expect("whether it is listed as complete", [it["complete"] for it in done(site, "list")], [False])
    refused(backup(site, "verify"), "fragile-0 lacks")

    sizes = site.objects()
    site.store.ask("DELETE", max(sizes, key=lambda it: sizes[it]))
    for topic in ("orders", "debug"):
        site.walser("topic", "delete", topic, "--yes")
    refused(backup(site, "restore", "--topics=orders,debug"), "debug-0: the bucket lacks")
    expect("the records of the topic", numbers(site.reader("orders")), list(range(20)))

    restored = site.work / "restored"
    refused(backup(site, "restore", f"--data-dir={restored}"), "--incomplete")
    refused(backup(site, "restore", f"--data-dir={restored}", "--incomplete"), "debug-0 lacks the offsets 0 to 299")
    expect("the number of lacks in the note", len(json.loads((restored / "restore.json").read_text())["lacks"]), 2)


def age(site: Site) -> None:
    """Only a backup of the whole cluster resets the age of the last one."""
    def seconds() -> int:
        return site.metric("walser_backup_age_seconds")

    site.start()
    site.walser("topic", "create", "orders", "--partitions=1")
    done(site, "create")
    before = until("an age of three seconds", lambda: seconds() >= 3 and seconds())

    for choice in ("--topics=orders", "--exclude=*"):
        done(site, "create", choice)
        expect(f"whether {choice} has reset the age", seconds() < before, False)
    done(site, "create", "--topics=*")
    expect("whether a backup of all topics has", seconds() < before, True)


def pruning(site: Site) -> None:
    """`prune` frees what only deleted backups had. It spares the objects of a running backup and of an interrupted one."""
    site.start()
    for topic in ("old", "orders"):
        site.walser("topic", "create", topic, "--partitions=1")
        site.write(topic, range(100))
    done(site, "create")
    site.walser("topic", "delete", "old", "--yes")
    second = done(site, "create")

    objects = site.objects("")
    refused(backup(site, "prune"), "--keep-daily")
    expect("the plan", [it["kept"] for it in done(site, "prune", "--keep-daily=7", "--dry-run")["backups"]], [False, True])
    expect("the objects after a dry run", site.objects(""), objects)

    is_reached = threading.Event()
    may_go_on = threading.Event()

    def hold_and_refuse(request: Request) -> Answer:
        if request.method != "PUT" or not request.path.endswith(".backup"):
            return request.send()
        is_reached.set()
        may_go_on.wait()
        return refusal(403, "AccessDenied")

    site.write("orders", range(100, 200))
    site.proxy.fault = hold_and_refuse
    running = begin(site, "create")
    until("the end of the uploads", is_reached.is_set)
    refused(backup(site, "prune", "--keep-daily=7", "--retry-for=1s"), "another command holds")
    may_go_on.set()
    expect("the exit code of the refused backup", running.wait(), 1)
    site.proxy.fault = None

    done(site, "prune", "--keep-daily=7")
    expect("the backups", [it["id"] for it in done(site, "list")], [second["id"]])
    expect("the number of large objects", sum(size > 100_000 for size in site.objects().values()), 2)
    expect("the new bytes of the next backup", done(site, "create")["new_bytes"], 0)
    done(site, "prune", "--keep-last=1")
    lose_all(site)
    site.brokers.start()
    expect("the records", numbers(site.reader("orders")), list(range(200)))
