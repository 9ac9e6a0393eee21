"""Backups of a running cluster, and new clusters from them. The contract's event `restore` has all protocols."""

import base64
import itertools
import json
import shutil
import subprocess
import threading
import time
import uuid
from typing import Any
from unittest import mock

import confluent_kafka as kafka
from confluent_kafka.admin import AdminClient

from harness.lab import PASSWORD, PATIENCE_SECONDS, expect, until
from tools.tiers.site import EARLIEST, RECORD_BYTES, TIERED, Site, numbers, refused
from tools.tiers.store import BUCKET, Answer, Request, refusal


def arguments(site: Site, verb: str, *words: str) -> list[str]:
    """The command line of a verb of `walser backup`."""
    needs_cluster = verb == "create" or any(it.startswith("--topics") for it in words)
    remote = [f"--bootstrap-server={site.brokers.bootstrap}"] * needs_cluster
    return ["backup", verb, f"s3://{BUCKET}/{site.prefix}/saved", *words, *remote, "--output=json"]


def backup(site: Site, verb: str, *words: str, **variables: str) -> Any:
    """Runs a verb, which may fail."""
    return site.command(*arguments(site, verb, *words), **variables)


def begin(site: Site, verb: str, *words: str) -> subprocess.Popen[str]:
    """Starts a verb in the background."""
    process = subprocess.Popen([site.nodes[0].binary, *arguments(site, verb, *words)], env=site.variables(), text=True,
                               stdout=subprocess.PIPE, stderr=subprocess.PIPE)
    site.cleanup.callback(process.wait)
    site.cleanup.callback(process.kill)
    return process


def finish(process: subprocess.Popen[str], seconds: float = 3 * PATIENCE_SECONDS) -> Any:
    """What such a verb prints. It has to succeed."""
    printed, errors = process.communicate(timeout=seconds)
    expect("the command in the background", process.returncode and errors, 0)
    return json.loads(printed)


def done(site: Site, verb: str, *words: str, **variables: str) -> Any:
    """What a verb prints that has to succeed."""
    ended = backup(site, verb, *words, **variables)
    expect(f"walser backup {verb}", ended.returncode and ended.stderr, 0)
    return json.loads(ended.stdout)


def lose_all(site: Site, *words: str, **variables: str) -> Any:
    """Replaces all nodes by a restored one and empty ones, which are not started yet."""
    site.brokers.kill()
    for node in site.nodes:
        shutil.rmtree(node.data)
    return done(site, "restore", f"--data-dir={site.nodes[0].data}", *words, **variables)


def folder_of(topic_id: str) -> str:
    """The name of a topic's folder in a backup."""
    return str(uuid.UUID(bytes=base64.urlsafe_b64decode(topic_id + "==")))


def restore(site: Site) -> None:
    """Records, positions, settings and hidden records return. A second backup uploads only what is new."""
    site.start({"log.cleaner.backoff.ms": "100"})
    site.create("tiered")
    site.walser("topic", "create", "plain", "--partitions=1", "--config=segment.bytes=1048576")
    site.walser("topic", "create", "later", "--partitions=1", "--config=delivery.delay=true")
    site.create("prices", "remote.storage.enable=false", "cleanup.policy=compact", "min.cleanable.dirty.ratio=0.01")
    for topic in ("tiered", "plain", "prices"):
        site.write(topic, range(900), partition=0)
    site.moved("tiered", 700)
    first = done(site, "create")
    expect("the new bytes of a backup without changes", done(site, "create")["new_bytes"], 0)
    site.write("plain", range(900, 1_000), partition=0)
    site.write("later", range(1), headers={"walser-deliver-after": "3600000"})
    writer = kafka.Producer(site.client | {"transactional.id": "open"})
    writer.init_transactions()
    writer.begin_transaction()
    site.write("plain", range(5_000, 5_005), writer, partition=0)
    site.reader("plain").commit(offsets=[kafka.TopicPartition("plain", 0, 950)], asynchronous=False)
    last = done(site, "create")
    expect(f"whether {last['new_bytes']} bytes are only the new ones", last["new_bytes"] < 115 * RECORD_BYTES, True)
    site.write("prices", range(1_100))
    until("the compaction", lambda: len(numbers(site.reader("prices"))) == 1_100)
    last = done(site, "create")
    expect("the backups", [it["id"] for it in done(site, "list")][::3], [first["id"], last["id"]])
    done(site, "verify")
    objects = site.objects("")
    ends = {(it["topic"], it["partition"]): it["end"] for it in lose_all(site)["partitions"]}
    expect("the ends", [ends[it] for it in (("tiered", 0), ("plain", 0), ("later", 0), ("prices", 0))], [900, 1_005, 1, 2_000])
    site.brokers.start()
    site.write("plain", range(1_000, 1_010), partition=0)
    until("the abort", lambda: numbers(site.reader("plain", kafka.OFFSET_STORED)) == list(range(950, 1_010)))
    for topic, count in (("tiered", 900), ("prices", 1_100), ("plain", 1_010), ("later", 0)):
        expect(f"the records of {topic}", numbers(site.reader(topic)), list(range(count)))
    site.walser("config", "set", "--yes", "--topic=tiered", "retention.ms=1")
    time.sleep(1.5)
    expect("the start, and the finding", (site.offset("tiered", EARLIEST), "retention_held" in site.findings()), (0, True))
    site.walser("config", "set", "--yes", "log.retention.hold=false")
    until("retention", lambda: site.offset("tiered", EARLIEST) == 900)
    expect("the objects that the first cluster has lost", objects.keys() - site.objects("").keys(), set())
    until("all replicas", lambda: len(site.walser("topic", "describe", "plain")[0]["partitions"][0]["replicas"]) == len(site.nodes))


def tombstones(site: Site) -> None:
    """A restored reader gets a tombstone whose time has passed since the backup."""
    site.start({"log.cleaner.backoff.ms": "100"})
    site.walser("topic", "create", "prices", "--partitions=1", *(f"--config={it}" for it in (
        "cleanup.policy=compact", "delete.retention.ms=5000", "segment.ms=100", "min.cleanable.dirty.ratio=0.01")))
    writer = kafka.Producer(site.client)

    def count_after_a_write() -> int:
        time.sleep(0.15)
        site.write("prices", range(1, 2), writer)
        return numbers(site.reader("prices")).count(0)

    site.write("prices", range(1), writer)
    writer.produce("prices", None, "0")
    until("the first cleaning", lambda: count_after_a_write() == 1)
    site.walser("config", "set", "remote.storage.read.only=true")
    done(site, "create")
    lose_all(site)
    time.sleep(5)
    site.brokers.start()
    expect("whether the new cluster may not write either", "bucket_read_only" in site.findings(), False)
    expect("the tombstones", [count_after_a_write() for _ in range(5)], [1] * 5)
    site.walser("config", "set", "--yes", "log.retention.hold=false")
    until("the end of the tombstone", lambda: count_after_a_write() == 0)


def damage(site: Site) -> None:
    """An interrupted run leaves no backup. A lost object is named, and the next backup brings it back for all backups."""
    site.start()
    site.walser("topic", "create", "plain", "--partitions=1")
    site.write("plain", range(900))
    site.proxy.fault = lambda it: refusal(503, "SlowDown") if it.path.endswith(".backup") else it.send()
    refused(backup(site, "create", "--retry-for=1s"), "SlowDown")
    site.proxy.fault = None
    refused(backup(site, "verify"), "has no backup")
    done(site, "create")
    refused(backup(site, "verify", WALSER_BACKUP_PASSWORD="open sesame"), "was not made with a password")
    site.write("plain", range(900, 950))
    second = done(site, "create")
    site.store.ask("DELETE", sorted(site.objects())[1])
    site.store.ask("DELETE", max(site.objects()))
    refused(backup(site, "verify"), "plain-0: the bucket lacks")
    refused(backup(site, "restore", f"--data-dir={site.work / 'new'}"), "plain-0: the bucket lacks")
    expect("whether a half restore looks like a data directory", (site.work / "new").exists(), False)
    refused(backup(site, "restore", f"--data-dir={site.nodes[0].data}"), "is not empty")
    refused(backup(site, "restore", "--dry-run", f"--data-dir={site.work}/one,two"), "no comma")
    refused(backup(site, "restore", "--dry-run", f"--data-dir={site.work}/other", WALSER_BACKUP_PASSWORD="x"), "not made with a password")
    for words in (("backup", "create"), ("export", "plain", "--to")):
        refused(site.command(*words, "s3:/bucket/prefix"), "s3://BUCKET")
    done(site, "create")
    done(site, "verify")
    done(site, "verify", f"--id={second['id']}")
    site.store.ask("PUT", sorted(site.objects())[1], b"damaged")
    refused(backup(site, "verify"), "damaged")
    done(site, "create", "--full")
    done(site, "verify")


def trims(site: Site) -> None:
    """Trims are refused while a backup copies the last records."""
    site.start()
    site.walser("topic", "create", "plain", "--partitions=1")
    site.write("plain", range(10))
    admin, outcomes = AdminClient(site.client), list[bool]()

    def trim() -> bool:
        place = kafka.TopicPartition("plain", 0, len(outcomes) + 1)
        return all(it.exception() is None for it in admin.delete_records([place], request_timeout=2).values())

    def fault(request: Request) -> Answer:
        if request.method == "PUT" and request.path.endswith(".manifest") and len(outcomes) < 2:
            site.write("plain", range(10))
            outcomes.append(trim())
        return request.send()

    site.proxy.fault = fault
    done(site, "create")
    expect("the trims beside the first records, beside the last, and afterwards", [*outcomes, trim()], [True, False, True])


def diverged(site: Site) -> None:
    """After a recovery, the next backup has what the cluster has, and not what an earlier one had at those offsets."""
    site.start()
    site.walser("topic", "create", "plain", "--partitions=1", "--replication-factor=2", "--config=min.insync.replicas=1")
    site.write("plain", range(50))
    leader = site.leader("plain")
    follower = next(it for it in site.nodes if it is not leader and (it.data / "plain-0").exists())
    follower.kill()
    site.write("plain", range(50, 100))
    done(site, "create")
    leader.kill()
    follower.start()
    until("the recovery", lambda: site.run("topic", "recover", "--yes").returncode == 0 and "offline" not in site.findings(follower))
    site.write("plain", range(1_000, 1_200))
    done(site, "create")
    lose_all(site)
    site.brokers.start()
    expect("the records", numbers(site.reader("plain")), [*range(50), *range(1_000, 1_200)])


def crossing(site: Site) -> None:
    """A recovery loses the markers of two transactions that have records in the bucket. A restore keeps their outcomes."""
    site.start()
    site.walser("topic", "create", "orders", "--partitions=1", "--replication-factor=2", "--config=min.insync.replicas=1",
                *(f"--config={it}" for it in TIERED))
    kept, dropped = (kafka.Producer(site.client | {"transactional.id": it, "batch.size": 200_000}) for it in ("kept", "dropped"))
    for writer in (kept, dropped):
        writer.init_transactions()
        writer.begin_transaction()
    site.write("orders", range(10), kept)
    leader = site.leader("orders")
    follower = next(it for it in site.nodes if it is not leader and (it.data / "orders-0").exists())
    follower.kill()
    site.write("orders", range(5_000, 5_250), dropped)
    kept.commit_transaction()
    dropped.abort_transaction()
    site.moved("orders", 150)
    leader.kill()
    follower.start()
    until("the recovery", lambda: site.run("topic", "recover", "--yes").returncode == 0 and "offline" not in site.findings(follower))
    site.write("orders", range(10, 20))
    leader.start()
    site.brokers.settle()
    done(site, "create")
    lose_all(site)
    site.brokers.start()
    expect("the committed records", numbers(site.reader("orders")), list(range(20)))


def rolled_back(site: Site) -> None:
    """The same after a snapshot's rollback, which leaves no trace in the metadata. The restore follows a link."""
    site.start()
    site.walser("topic", "create", "plain", "--partitions=1")
    site.write("plain", range(50))
    data, snapshot = site.nodes[0].data, site.work / "snapshot"
    site.brokers.stop()
    subprocess.run(["cp", "-r", "--sparse=always", data, snapshot], check=True)
    for first, count in ((50, 1), (1_000, 2)):
        shutil.rmtree(data)
        subprocess.run(["cp", "-r", "--sparse=always", snapshot, data], check=True)
        site.brokers.start()
        for number in range(first, first + count):
            site.write("plain", range(number, number + 1))
        done(site, "create")
        site.brokers.stop()
    shutil.rmtree(data)
    (site.work / "volume").mkdir()
    data.symlink_to(site.work / "volume")
    done(site, "restore", f"--data-dir={data}")
    site.brokers.start()
    expect("the records", numbers(site.reader("plain")), [*range(50), 1_000, 1_001])


def moved(site: Site) -> None:
    """In each step of a backup, a record moves to another topic, and its first topic is deleted. The backup has it in one of them."""
    site.start()
    for topic in ("second", "slow"):
        site.walser("topic", "create", topic, "--partitions=1")
    for turn in range(8):
        site.walser("topic", "create", f"first{turn}", "--partitions=1")
        site.write(f"first{turn}", range(turn, turn + 1))
    slow, turns = site.walser("topic", "describe", "slow")[0]["id"], list(range(8))
    site.write("slow", range(1))

    def fault(request: Request) -> Answer:
        if request.method == "PUT" and request.path.endswith(".manifest") and folder_of(slow) in request.path and turns:
            turn = turns.pop(0)
            site.write("slow", range(1))
            site.write("second", range(turn, turn + 1))
            site.walser("topic", "delete", f"first{turn}", "--yes")
        return request.send()

    site.proxy.fault = fault
    done(site, "create")
    topics = [it["topic"] for it in lose_all(site)["partitions"] if it["topic"].startswith(("first", "second"))]
    site.brokers.start()
    expect("whether a topic was deleted", "first0" in topics, False)
    expect("the records", {number for topic in topics for number in numbers(site.reader(topic))}, set(range(8)))


def connector(site: Site) -> None:
    """A program keeps its position in a compacted topic, and writes to another one. The backup has no position beyond its records."""
    site.start()
    tables = [f"table{it}" for it in range(8)] + [f"table{it}-offsets-changelog" for it in range(4)]
    topics = (*tables[::2], "bookmarks", *tables[1::2])
    for topic in topics:
        site.walser("topic", "create", topic, "--partitions=1", "--config=cleanup.policy=compact")
    writer, turns, writing = kafka.Producer(site.client), itertools.count(), threading.Lock()

    def step() -> None:
        with writing:
            turn = next(turns)
            for topic in sorted(topics, reverse=True):
                site.write(topic, range(turn, turn + 1), writer)

    def fault(request: Request) -> Answer:
        if request.method == "PUT" and request.path.endswith(".manifest"):
            step()
        return request.send()

    step()
    site.proxy.fault = fault
    done(site, "create")
    ends = {it["topic"]: it["end"] for it in lose_all(site)["partitions"]}
    expect("the topics that end before the position", [it for it in topics if ends[it] < ends["bookmarks"]], [])
    site.brokers.start()


def denials(site: Site) -> None:
    """The denials on the source of a dead letter also cover a restored topic, and the queue that gets its copy."""
    def is_denied(topic: str) -> bool:
        with mock.patch.dict(site.login, WALSER_USER="eve"):
            expect(f"whether eve reads the letter in {topic}", "secret" in site.run("topic", "consume", topic).stdout, False)
        return "deny User:eve" in site.run("acl", "test", "eve", "read", topic).stdout

    site.start_secured()
    site.walser("user", "create", "eve", "--password-stdin", stdin=PASSWORD)
    site.walser("acl", "allow", "eve", "--topic=*", "--read")
    site.walser("acl", "deny", "eve", "--topic=pay", "--read")
    site.walser("amqp", "queue", "declare", "failed")
    site.walser("amqp", "queue", "declare", "pay", "--arg=x-message-ttl=1", "--arg=x-dead-letter-exchange=", "--arg=x-dead-letter-routing-key=failed")
    site.run("topic", "produce", "pay", stdin="secret\n").check_returncode()
    until("the dead letter", lambda: site.walser("topic", "consume", "failed"))

    locked = {"WALSER_BACKUP_PASSWORD": "open sesame"}
    done(site, "create", **locked)
    site.walser("amqp", "queue", "delete", "--yes", "failed")
    expect("whether the name of the deleted queue is denied", is_denied("failed"), False)
    refused(backup(site, "restore", "--topics=failed", "--as=again", WALSER_USER="eve", **locked), "permission")

    done(site, "restore", "--topics=failed", "--as=again", **locked)
    site.walser("amqp", "queue", "declare", "failed")
    expect("the denials", [is_denied(it) for it in ("again", "failed", "other")], [True, True, False])


def secrets(site: Site) -> None:
    """Only a super user makes a backup. Users and rules need a password, and return with it."""
    site.start_secured()
    site.walser("user", "create", "an-operator", "--password-stdin", stdin=PASSWORD)
    site.walser("acl", "allow", "an-operator", "--cluster", "--all")
    locked = {"WALSER_BACKUP_PASSWORD": "open sesame"}
    refused(backup(site, "create"), "WALSER_BACKUP_PASSWORD")
    refused(backup(site, "create", WALSER_USER="an-operator", **locked), "only a super user")
    done(site, "create", **locked)
    until("the audit log", lambda: '"what":"Backup"' in (site.nodes[0].data / "security" / "audit.log").read_text())
    refused(backup(site, "verify", WALSER_BACKUP_PASSWORD="wrong"), "is not the password")
    refused(backup(site, "restore", f"--data-dir={site.work / 'new'}"), "WALSER_BACKUP_PASSWORD")
    rules = site.walser("acl", "list")
    lose_all(site, **locked)
    site.nodes[0].log.unlink()
    site.start_secured()
    site.login["WALSER_USER"] = "an-operator"
    expect("the rules", site.walser("acl", "list"), rules)
