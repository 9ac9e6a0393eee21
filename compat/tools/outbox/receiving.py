"""The inbox of the Python package, the ids of deliveries, and the examples."""

import asyncio
import os
import sqlite3
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import timedelta
from pathlib import Path
from typing import Any

import confluent_kafka as kafka
import pika
import psycopg
import psycopg2
import rocketmq
import walser

from harness import brokers, install
from harness.lab import PATIENCE_SECONDS, expect, until
from tools.outbox.site import Site


def inbox(site: Site) -> None:
    """An id counts once, and only with its transaction. The manual's SQL fits the same tables."""
    for number, database in enumerate([psycopg.connect(site.url), psycopg2.connect(site.url), sqlite3.connect(":memory:")]):
        with closing(database):
            own, other = (walser.Inbox(database, f"{it}{number}", 'In"box') for it in ("own", "other"))
            own.create()
            database.commit()
            own.is_new("a")
            own.is_newer("key", 9)
            database.rollback()
            expect("new ids", [own.is_new("a"), own.is_new("a"), other.is_new("a"), own.is_new("b'%s?")], [True, False, True, True])
            expect("newer versions", [own.is_newer("key", it) for it in (2, 1, 2, 3)], [True, False, False, True])
            database.cursor().execute('UPDATE "In""box" SET received = received - 7200 WHERE id = \'a\'')
            expect("the pruned ids", (own.prune(timedelta(hours=1)), own.is_new("a"), other.is_new("a")), (1, True, False))
            database.commit()
    with closing(psycopg.connect(site.url)) as piped, piped.pipeline():
        for database in (site.connect(), sqlite3.connect(":memory:", isolation_level=None), piped,
                         asyncio.run(psycopg.AsyncConnection.connect(site.url))):
            try:
                walser.Inbox(database, "unsafe", 'In"box').is_new("a")
            except (RuntimeError, TypeError):
                continue
            raise RuntimeError(f"the inbox has accepted {database}, which can lose a message")

    first, second, answers = site.connect(), site.connect(), []

    def race() -> None:
        with second.transaction():
            answers.append(walser.Inbox(second, "points").is_new("raced"))

    walser.Inbox(first, "points").create()
    with first.transaction():
        answers.append(walser.Inbox(first, "points").is_new("raced"))
        (thread := threading.Thread(target=race)).start()
        until("the second to wait", lambda: first.execute("SELECT FROM pg_locks WHERE NOT granted").rowcount)
    thread.join()
    expect("two receivers at once", answers, [True, False])
    for block in (install.ROOT / "docs/guide/inbox.md").read_text().split("```sql\n")[1:]:
        first.execute(block.partition("```")[0])
    expect("an id of the manual's SQL", first.execute("SELECT FROM walser_inbox WHERE id = 'the id'").rowcount, 1)


def first_calls(site: Site) -> None:
    """Many receivers create the tables at once. A later call does not wait for one that works."""
    def create(table: str, autocommit: bool) -> None:
        with psycopg.connect(site.url, autocommit=autocommit) as database:
            start.wait()
            walser.Inbox(database, "points", table).create()

    worker, start = site.connect(), threading.Barrier(4)
    with ThreadPoolExecutor(4) as pool:
        for turn in range(10):
            list(pool.map(create, [f"in$$box'{turn}"] * 4, [True, False] * 2))

    later = site.connect()
    later.execute("SET lock_timeout = '1s'")
    with worker.transaction():
        expect("a new id", walser.Inbox(worker, "points", "in$$box'0").is_new("a"), True)
        walser.Inbox(later, "points", "in$$box'0").create()


def java(site: Site) -> None:
    """The manual's class works, and finds the ids that Python finds."""
    site.start()
    database, writer, driver = site.connect(), kafka.Producer(site.client), Path("/usr/share/java/postgresql.jar")
    walser.Inbox(database, "java").create()
    database.execute("CREATE TABLE effects (one int)")
    for headers in ({"a": "", "b": None}, {"message-id": "grüße", "walser-id": "other"}, {"message-id": "", "walser-id": "first"}):
        writer.produce("records", "value", headers=headers)
    writer.flush()
    install.jdk()
    install.kafka()
    if not driver.exists():
        install.apt("libpostgresql-jdbc-java")
    page, path = (install.ROOT / "docs/guide/inbox.md").read_text(), f"{install.classpath()}:{driver}:{site.work}"
    (site.work / "Inbox.java").write_text(page.partition("```java\n")[2].partition("```")[0])
    install.run("javac", ["javac", "-cp", path, "-d", site.work, site.work / "Inbox.java", Path(__file__).with_name("Twice.java")])
    install.run("java", ["java", "-cp", path, "Twice", site.brokers.bootstrap, "records", "3",
                         site.url.replace("postgres://postgres@", "jdbc:postgresql://")])
    expect("the ids", {it for (it,) in database.execute("SELECT id FROM walser_inbox")}, set(map(walser.message_id, site.records("records"))))
    expect("the effects", database.execute("SELECT FROM effects").rowcount, 3)


def ids(site: Site) -> None:
    """A record keeps its id through retries, dead letters and redrives, and each protocol shows the same one."""
    site.start()
    site.walser("topic", "create", "jobs", "--partitions=2")
    writer = kafka.Producer(site.client)
    writer.produce("jobs", "job", "key", partition=1)
    writer.flush()
    wanted = walser.message_id(site.records("jobs")[0])

    def redrive(topic: str) -> None:
        until("the letter", lambda: any(it["topic"] == topic and it["letters"] for it in site.walser("dlq", "list")))
        site.walser("dlq", "redrive", topic)

    site.walser("config", "set", "--group=rockets", "share.auto.offset.reset=earliest", "share.delivery.count.limit=2")
    os.environ["HOME"] = str(site.work)
    settings = rocketmq.ClientConfiguration(f"127.0.0.1:{site.ports['rocketmq'][-1]}", rocketmq.Credentials())
    consumer = rocketmq.SimpleConsumer(settings, "rockets", {"jobs": rocketmq.FilterExpression()}, await_duration=1)
    consumer.startup()
    try:
        found = [until("a delivery", lambda: consumer.receive(1, 1))[0] for _ in range(2)]
        redrive("dlq.rockets")
        found += until("the redriven message", lambda: consumer.receive(1, 60))
    finally:
        consumer.shutdown()
    expect("RocketMQ's ids", [it.message_id for it in found], [wanted.partition("-")[0]] * 3)
    expect("Kafka's ids", [walser.message_id(it) for topic in ("jobs", "dlq.rockets") for it in site.records(topic)], [wanted] * 3)

    expect("the offset of the letter with that id", site.walser("message", "find", "dlq.rockets", f"--id={wanted}")["offset"], 0)

    with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", site.ports["amqp"][-1])) as connection:
        channel = connection.channel()

        def take(queue: str, requeue: bool | None = None) -> Any:
            delivery, properties, _ = until("a message", lambda: (it := channel.basic_get(queue, requeue is None))[0] and it)
            if requeue is not None:
                channel.basic_reject(delivery.delivery_tag, requeue)
            return properties.message_id

        channel.queue_declare("jobs", durable=True)
        expect("AMQP's ids of the record and its redrive", [take("jobs"), take("jobs")], [wanted] * 2)
        channel.queue_declare("dead", durable=True)
        channel.queue_declare("work", durable=True, arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"})
        for given in (None, "", "mine"):
            channel.basic_publish("", "work", b"job", pika.BasicProperties(message_id=given))
            seen = [take("work", requeue=True)]
            # Kafka's client reads first, because the queue deletes a record soon after its settlement.
            stored = walser.message_id(site.records("work")[-1])
            seen += [take("work", requeue=False), take("dead", requeue=True)]
            redrive("dead")
            expect("AMQP's ids", [*seen, take("work"), stored], [given or stored] * 5)
            channel.queue_purge("dead")

    # The letters of this group have no copy, so the redrive reads the source.
    site.walser("topic", "create", "dlq.shares", "--config=errors.deadletterqueue.group.enable=true")
    site.walser("config", "set", "--group=shares", "share.auto.offset.reset=earliest", "errors.deadletterqueue.topic.name=dlq.shares")
    writer.produce("tasks", "task")
    writer.flush()
    with closing(kafka.ShareConsumer(site.client | {"group.id": "shares", "share.acknowledgement.mode": "explicit"})) as share:
        share.subscribe(["tasks"])
        first = until("the task", lambda: list(share.poll(1)))[0]
        share.acknowledge(first, kafka.AcknowledgeType.REJECT)
        share.commit_sync()
    redrive("dlq.shares")
    expect("the share group's ids", [walser.message_id(it) for it in site.records("tasks")], [walser.message_id(first)] * 2)


def recreated(site: Site) -> None:
    """Another record in the same place and with the same timestamp has another id."""
    site.start()
    found, now = [], time.time_ns() // 1_000_000
    for key, value, headers in (("1", "23", {}), ("12", "3", {}), ("12", "3", {"a": None}), ("12", "3", {"a": ""})):
        site.walser("topic", "create", "jobs", "--partitions=1")
        writer = kafka.Producer(site.client)
        writer.produce("jobs", value, key, timestamp=now, headers=headers)
        writer.flush()
        with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", site.ports["amqp"][-1])) as connection:
            (channel := connection.channel()).queue_declare("jobs", durable=True)
            found.append(until("the message", lambda: channel.basic_get("jobs")[1]).message_id)
            expect("Kafka's id", walser.message_id(site.records("jobs")[0]), found[-1])
        site.walser("topic", "delete", "jobs", "--yes")
    expect(f"the number of different ids in {found}", len(set(found)), 4)


def example(site: Site, command: str, code: int, words: str) -> None:
    """Runs a command of the examples' README."""
    folder, programs = install.ROOT / "examples" / "once", site.work / "bin"
    expect(f"whether the README has `{command}`", f"python3 {command}" in (folder / "README.md").read_text(), True)
    if not programs.exists():
        programs.mkdir()
        (programs / "walser").symlink_to(brokers.Broker.binary)
    environment = os.environ | {"PATH": f"{programs}:{os.environ['PATH']}", "HOME": str(site.work)}
    done = subprocess.run([sys.executable, *command.split()], cwd=folder, env=environment, capture_output=True, text=True,
                          timeout=6 * PATIENCE_SECONDS, check=False)
    if done.returncode != code or words not in done.stdout:
        raise RuntimeError(f"{command} has ended with {done.returncode}:\n{done.stdout}{done.stderr[-2000:]}")


def shop(site: Site) -> None:
    """The outbox and the inbox survive the crashes that harm the naive form."""
    example(site, "shop.py outbox --crash", 0, "0 orders lack theirs, and 0 have them twice")
    example(site, "shop.py naive --crash", 1, "1 orders lack theirs, and 1 have them twice")


def examples(site: Site) -> None:
    """All others."""
    example(site, "shop.py rocketmq --crash", 0, "0 orders lack theirs, and 0 have them twice")
    example(site, "transfer.py --crash", 0, "add up to 10000")
    example(site, "sourcing.py", 0, "That is the true stock")
    example(site, "activity.py", 0, "10000 requests are in the files")
    example(site, "activity.py --drop", 1, "Windows that differ: 1")
