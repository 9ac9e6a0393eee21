"""Waiting messages outlast a slip, and a command that drops them says whose they are."""

import json
import socket
import struct
import threading
import time
from urllib.request import Request, urlopen

from confluent_kafka import Producer
from pika import frame, spec

from faults.slips.site import Site, says
from harness.lab import PATIENCE_SECONDS, expect, until


def forgotten_settings(site: Site) -> None:
    """A start without an MQTT rule or a long retention keeps both."""
    site.start({"mqtt.rules": "plant/=sensors,home/=homes", "log.retention.hours": "-1", "log.retention.hold": "true"})
    site.device("archive", wanted="plant/#")[0].disconnect()
    site.device("sensor")[0].publish("plant/7", b"waits", qos=1).wait_for_publish()

    for node in site.nodes:
        node.settings["mqtt.rules"] = "home/=homes"
        del node.settings["log.retention.hours"], node.settings["log.retention.hold"]
    site.restart()
    says(site.do("cluster status"), "mqtt.rules", "log.retention.ms of node 1", "the cluster's value '-1'", "Retention deletes nothing")
    says(site.do("config set mqtt.rules=home/=homes --dry-run"), "mqtt-session 'archive' on topic sensors")
    _, payloads = site.device("archive")
    expect("the waiting messages", until("a message", lambda: payloads), [b"waits"])

    # The default counts once it is written down.
    for node in site.nodes:
        node.settings["log.retention.hours"] = "168"
    site.restart()
    until("the new retention", lambda: "log.retention.ms" not in site.do("cluster status"))


def early_retention(site: Site) -> None:
    """Retention waits until a message is retained, and goes on afterwards."""
    count = 100
    site.start({"log.retention.check.interval.ms": "10"})
    site.do("topic create mqtt --partitions 1 --config retention.ms=1 --config segment.ms=1")
    sensor, _ = site.device("sensor")
    for number in range(count):
        sensor.publish(f"plant/{number}", b"on", qos=1, retain=True).wait_for_publish()

    until("retention", lambda: site.walser("topic", "describe", "mqtt")[0]["partitions"][0]["start"] == count)
    _, payloads = site.device("panel", wanted="plant/#")
    until("all retained messages", lambda: len(payloads) == count, PATIENCE_SECONDS / 4)


def tiered_delays(site: Site) -> None:
    """The wait for retained messages holds up no upload."""
    bucket = site.work / "bucket"
    bucket.mkdir()
    site.start({"remote.storage.url": bucket.as_uri(), "remote.log.manager.task.interval.ms": "200"})
    settings = ("remote.storage.enable=true", "delivery.delay=true", "segment.bytes=1048576", "local.retention.ms=1h")
    site.do("topic create mqtt --partitions 1 " + " ".join(f"--config {it}" for it in settings))
    camera, _ = site.device("camera")
    camera.publish("$delayed/1/door", b"late", qos=1).wait_for_publish()

    def has_uploaded() -> bool:
        camera.publish("door", bytes(600_000), qos=1).wait_for_publish()
        time.sleep(0.3)
        return any(it.stat().st_size > 600_000 for it in bucket.rglob("*"))

    until("an upload", has_uploaded)


def recreated_topic(site: Site) -> None:
    """A stream that resumes in a new topic of the same name begins at its start, once."""
    def next_record(last_id: str) -> tuple[str, int]:
        request = Request(f"http://{site.http[-1]}/api/v1/topics/news/follow?from=start", headers={"last-event-id": last_id})
        with urlopen(request, timeout=PATIENCE_SECONDS) as stream:
            event: dict[str, str] = {}
            while "offset" not in event.get("data", ""):
                name, _, value = stream.readline().decode().strip().partition(": ")
                event[name] = value
        return event["id"], json.loads(event["data"])["offset"]

    def create() -> None:
        site.do("topic create news --partitions 1")
        site.do("topic produce news", "a\nb\nc\n")

    site.start()
    create()
    old_id, offset = next_record("")
    expect("the first event", (old_id.partition("/")[2], offset), ("0:1", 0))
    site.do("topic delete news --yes")
    create()
    site.restart()
    new_id, offset = next_record("0:1")
    expect("the offsets in the new topic", [next_record(old_id)[1], offset, next_record(new_id)[1]], [0, 0, 1])


def previews(site: Site) -> None:
    """Each command that can drop messages names their consumer and their number."""
    site.start()
    site.channel().queue_declare("invoices", durable=True)
    says(site.attempt("topic delete invoices --dry-run").stdout, "would delete queue invoices")
    site.do("topic produce invoices", "a\nb\nc\n")
    site.do("group seek audit invoices --to start")
    until("the backlog", lambda: site.do("topic describe invoices").count("3 waiting") == 2)

    definitions = site.work / "definitions.json"
    definitions.write_text(json.dumps({"queues": [], "policies": [{"name": "p", "pattern": "^inv", "definition": {"max-length": 1}}]}))
    for line in ("topic delete invoices --dry-run", "topic trim invoices --all --dry-run", f"amqp import {definitions} --dry-run",
                 "config set --topic invoices cleanup.policy=compact --dry-run", "topic alter invoices --config retention.ms=1h --yes",
                 "topic alter invoices --config retention.ms=1 --dry-run", "amqp queue purge invoices --dry-run",
                 "amqp queue delete invoices --dry-run", "amqp policy set none ^inv max-length=0 --dry-run",
                 "amqp policy set short ^inv max-length=5 --yes"):
        says(site.do(line), "queue 'invoices' on topic invoices: 3 waiting")
    for line in ("group seek audit --to end --dry-run", "config set log.retention.ms=1000 --dry-run", "group delete audit --dry-run",
                 "group delete audit --yes"):
        says(site.do(line), "group 'audit' on topic invoices: 3 waiting")

    expect("whether a longer retention warns", "warning" in site.do("topic alter invoices --config retention.ms=2h"), False)
    site.do(f"amqp import {definitions} --topology-only")
    expect("the policies", [it["name"] for it in site.walser("amqp", "policy", "list")], ["short"])


def deleted_policy(site: Site) -> None:
    """At-least-once dead letters outlast the deletion of their policy and a restart. A purge ends them."""
    policy = ("amqp policy set letters ^work dead-letter-exchange=amq.fanout dead-letter-strategy=at-least-once "
              "overflow=reject-publish")
    queues = ("work", "work-purged")
    site.start()
    site.do(policy)
    for queue in queues:
        site.channel().queue_declare(queue, durable=True, arguments={"x-queue-type": "quorum", "x-message-ttl": 1})
        site.do(f"topic produce {queue}", "letter\n" * 40)
    until("the letters", lambda: all(site.depth(it) == (0, 40) for it in queues))

    if len(site.nodes) > 1:
        # No leader sees the policy go.
        site.nodes[site.walser("topic", "describe", "work")[0]["partitions"][0]["leader"] - 1].kill()
    until("the deletion", lambda: site.attempt("amqp policy delete letters --yes").returncode == 0)
    site.restart()
    until("the kept letters", lambda: all(site.depth(it) == (0, 40) for it in queues), PATIENCE_SECONDS / 4)
    site.do("amqp queue purge work-purged --yes")
    site.do("topic produce work-purged", "later\n")
    until("the purge, and the expiry of a later message", lambda: site.depth("work-purged") == (0, 0))

    channel = site.channel()
    channel.queue_declare("dead", durable=True)
    channel.queue_bind("dead", "amq.fanout")
    site.do(policy)
    until("the letters in their queue", lambda: site.depth("dead") == (40, 0))


def short_transaction(site: Site) -> None:
    """A reader of committed records waits for a transaction that is about to end."""
    site.start({"transaction.state.log.num.partitions": "1"})
    site.do("topic create pay --partitions 1")
    producer = Producer({"bootstrap.servers": site.brokers.bootstrap, "transactional.id": "short", "log_level": 0})
    producer.init_transactions(PATIENCE_SECONDS)
    producer.begin_transaction()
    producer.produce("pay", b"late")
    producer.flush()

    threading.Timer(1.5, producer.commit_transaction, [PATIENCE_SECONDS]).start()
    expect("the output", site.do("topic consume pay --isolation-level read_committed"), "late\n")


def clean_close(site: Site) -> None:
    """The client closes the socket after `close-ok`. amqp091-go reports an error if the broker is first."""
    site.start()
    with socket.create_connection(("127.0.0.1", site.ports["amqp"][0]), PATIENCE_SECONDS) as line:
        def send(*methods: object) -> bytes:
            line.sendall(b"".join(frame.Method(0, it).marshal() for it in methods))
            return line.recv(65_536)

        line.sendall(b"AMQP\0\0\x09\x01")
        send()
        send(spec.Connection.StartOk({}, "PLAIN", "\0guest\0guest"))
        send(spec.Connection.TuneOk(10, 131_072, 0), spec.Connection.Open())
        began = time.monotonic()
        expect("the method", struct.unpack_from(">HH", send(spec.Connection.Close(200, "done", 0, 0)), 7), (10, 51))
        expect("the end for a client that never closes", line.recv(1), b"")
        expect("whether the broker has waited", time.monotonic() - began > 1, True)
