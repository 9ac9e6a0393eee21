"""Nothing that a reader needs is deleted on a guess, and nothing that nobody needs fills the disk."""

import json
import os
import time
from contextlib import closing
from typing import Any

from confluent_kafka import Producer
from paho.mqtt.client import CallbackAPIVersion, Client, MQTTv5
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from pika import BasicProperties

from faults.slips.site import Site, says
from harness.lab import PATIENCE_SECONDS, expect, until

MIB = 1 << 20


def start_of(site: Site, topic: str) -> int:
    """The first offset of a topic with one partition."""
    return int(site.walser("topic", "describe", topic)[0]["partitions"][0]["start"])


def sizes_of(site: Site, topic: str) -> list[int]:
    """The bytes of a topic's segments on each replica."""
    def size(directory: Any) -> int:
        try:
            return sum(it.stat().st_size for it in directory.glob("*.log"))
        except FileNotFoundError:
            return size(directory)
    return [size(it) for it in site.work.rglob(f"{topic}-0") if it.is_dir()]


def drain(channel: Any, queue: str) -> list[bytes]:
    """Takes and acknowledges all messages that wait."""
    bodies = []
    while (body := channel.basic_get(queue, auto_ack=True)[2]) is not None:
        bodies.append(body)
    return bodies


def shared_queue(site: Site) -> None:
    """A queue that came first keeps what a group and an MQTT session wait for, and frees it afterwards."""
    site.start()
    channel = site.channel()
    for queue in ("orders", "mqtt"):
        channel.queue_declare(queue, durable=True)
    site.do("group seek billing orders --to start")
    site.device("valve", wanted="command/#")[0].disconnect()

    site.do("topic produce orders", "a\nb\nc\n")
    site.device("server")[0].publish("command/7", b"close", qos=1).wait_for_publish()
    expect("what the queues have", (drain(channel, "orders"), drain(channel, "mqtt")), ([b"a", b"b", b"c"], [b"close"]))
    channel.queue_delete("mqtt")
    site.do("group seek billing orders --to 1 --yes")
    until("the trim", lambda: start_of(site, "orders") > 0)
    expect("the first offset", start_of(site, "orders"), 1)

    _, payloads = site.device("valve")
    expect("the session's messages", until("a message", lambda: payloads), [b"close"])
    site.do("group delete billing --yes")
    until("the rest of the trim", lambda: start_of(site, "orders") == 3)


def deleted_queue(site: Site) -> None:
    """A deleted queue leaves its topic to a group that lags. The next queue of its name begins empty, and owns the topic again."""
    site.start()
    channel = site.channel()
    channel.queue_declare("orders", durable=True)
    site.do("topic alter orders --partitions 2")
    site.do("group seek billing orders --to start")
    site.do("topic produce orders --partition 0", "a\nb\nc\n")
    channel.queue_delete("orders")
    with closing(site.channel().connection) as other:
        other.channel().queue_declare("orders", exclusive=True)
    until("the end of the exclusive queue", lambda: not site.walser("amqp", "queues"))
    expect("what the group can read", site.do("topic consume orders --from start").split(), ["a", "b", "c"])

    site.restart()
    channel = site.channel()
    expect("the messages of the next queue", channel.queue_declare("orders", durable=True).method.message_count, 0)
    site.do("topic produce orders --partition 0", "d\n")
    expect("what the next queue has", until("a message", lambda: drain(channel, "orders")), [b"d"])
    site.do("group seek billing orders --to end --yes")
    until("the trim", lambda: start_of(site, "orders") == 4)
    channel.queue_delete("orders")
    expect("the topics", [it for it in site.walser("topic", "list") if it["name"] == "orders"], [])


def abandoned_queue(site: Site) -> None:
    """An auto-delete queue leaves its topic to a group. A stream of its name begins after its messages."""
    site.start()
    channel = site.channel()
    channel.queue_declare("orders", durable=True, auto_delete=True)
    site.do("group seek billing orders --to start")
    site.do("topic produce orders", "a\nb\n")
    channel.basic_cancel(channel.basic_consume("orders", lambda *_: None))
    until("the end of the queue", lambda: not site.walser("amqp", "queues"))
    expect("what the group can read", site.do("topic consume orders --from start").split(), ["a", "b"])

    channel.queue_declare("orders", durable=True, arguments={"x-queue-type": "stream"})
    site.do("topic produce orders", "c\n")
    channel.basic_qos(prefetch_count=10)
    messages = channel.consume("orders", arguments={"x-stream-offset": "first"}, inactivity_timeout=PATIENCE_SECONDS)
    expect("the stream's first message", next(messages)[2], b"c")


def stuck_message(site: Site) -> None:
    """One unacknowledged message keeps only itself, on every replica, and comes again after a restart."""
    site.start()
    channel, slow = site.channel(), site.channel()
    channel.queue_declare("jobs", durable=True)
    site.do(f"topic alter jobs --config segment.bytes={MIB}")
    channel.basic_publish("", "jobs", b"a long job")
    until("the long job", lambda: slow.basic_get("jobs")[2])
    for _ in range(120):
        channel.basic_publish("", "jobs", os.urandom(100_000))
    expect("the other jobs", len(drain(channel, "jobs")), 120)

    until("free disks", lambda: max(sizes_of(site, "jobs")) < 2 * MIB)
    expect("the replicas", len(sizes_of(site, "jobs")), len(site.nodes))
    site.restart()
    channel = site.channel()
    expect("what is left", until("the long job", lambda: drain(channel, "jobs")), [b"a long job"])
    until("an empty log", lambda: start_of(site, "jobs") == 121)


def trimmed_queue(site: Site) -> None:
    """The depth of an idle queue leaves out the returned messages that a trim has deleted."""
    site.start()
    with closing(site.channel()) as channel:
        channel.queue_declare("jobs", durable=True)
        site.do("topic produce jobs", "job\n" * 100)
        for number in range(100):
            tag = until("a job", lambda: channel.basic_get("jobs")[0]).delivery_tag
            if number % 10:
                channel.basic_ack(tag)
    until("the returned jobs", lambda: site.depth("jobs") == (10, 0))
    time.sleep(4)
    site.do("topic trim jobs --before 55 --yes")
    expect("the depth", site.depth("jobs"), (4, 0))


def low_priority(site: Site) -> None:
    """Small messages that wait behind busy higher priorities keep only themselves."""
    site.start()
    channel = site.channel()
    channel.queue_declare("jobs", durable=True, arguments={"x-max-priority": 5})
    site.do(f"topic alter jobs --config segment.bytes={MIB}")
    for body in (b"first", b"second"):
        for _ in range(60):
            channel.basic_publish("", "jobs", body)
        for _ in range(50):
            channel.basic_publish("", "jobs", os.urandom(100_000), BasicProperties(priority=5))
            expect("the size of an urgent job", len(channel.basic_get("jobs", auto_ack=True)[2]), 100_000)

    until("a free disk", lambda: max(sizes_of(site, "jobs")) < 2 * MIB)
    expect("the depth", site.depth("jobs"), (120, 0))
    expect("what is left", drain(channel, "jobs"), [b"first"] * 60 + [b"second"] * 60)


def abandoned_group(site: Site) -> None:
    """The default retention by size ends a group's claim on the topic of a queue."""
    site.start({"log.retention.ms": "-1", "log.retention.bytes": str(2 * MIB)})
    channel = site.channel()
    channel.queue_declare("jobs", durable=True)
    site.do(f"topic alter jobs --config segment.bytes={MIB}")
    site.do("group seek audit jobs --to start")
    for _ in range(100):
        channel.basic_publish("", "jobs", os.urandom(100_000))
    expect("the jobs", len(drain(channel, "jobs")), 100)
    until("the bound", lambda: 2 * MIB <= max(sizes_of(site, "jobs")) < 4 * MIB)


def tiered_session(site: Site) -> None:
    """The messages of an absent device leave the disk once the bucket has them."""
    bucket = site.work / "bucket"
    bucket.mkdir()
    site.start({"remote.storage.url": bucket.as_uri(), "remote.log.manager.task.interval.ms": "200",
                "log.retention.check.interval.ms": "200"})
    settings = ("remote.storage.enable=true", f"segment.bytes={MIB}", "local.retention.ms=1000", "file.delete.delay.ms=0")
    site.do("topic create mqtt --partitions 1 " + " ".join(f"--config {it}" for it in settings))
    site.device("archive", wanted="door")[0].disconnect()
    camera, _ = site.device("camera")
    for _ in range(20):
        camera.publish("door", os.urandom(300_000), qos=1).wait_for_publish()

    until("a free disk", lambda: max(sizes_of(site, "mqtt")) < 2 * MIB)
    _, payloads = site.device("archive")
    until("the session's messages", lambda: len(payloads) == 20)


def waiting_record(site: Site) -> None:
    """Retention frees what follows a delayed record, which stays at its offset, and is delivered once after a restart."""
    site.start({"log.retention.check.interval.ms": "200"})
    site.do(f"topic create events --partitions 1 --config delivery.delay=true --config retention.ms=1000 --config segment.bytes={MIB}")
    due = time.time() + 25
    producer = Producer({"bootstrap.servers": site.brokers.bootstrap})
    producer.produce("events", b"reminder", headers={"walser-deliver-at": str(int(due * 1000))})
    producer.produce("events", b"early", headers={"walser-deliver-at": str(int(time.time() * 1000) + 500)})
    producer.flush()
    for _ in range(60):
        producer.produce("events", os.urandom(100_000))
        producer.flush()

    until("free disks", lambda: max(sizes_of(site, "events")) < 2 * MIB, 15)
    expect("the first offset", start_of(site, "events"), 0)
    site.do("topic alter events --config retention.ms=1h")
    site.restart()

    def delivered() -> list[str]:
        return site.do("topic consume events --from start --grep ^(reminder|early)$").split()
    until("the reminder", lambda: "reminder" in delivered())
    expect("the deliveries", [it for it in delivered() if it in {"reminder", "early"}], ["reminder"])


def absent_device(site: Site) -> None:
    """The default retention spares what a session waits for, up to the session's own bound."""
    site.start({"log.retention.ms": "1000", "log.retention.check.interval.ms": "200", "log.roll.ms": "500"})
    for name in ("returns", "abandoned"):
        site.device(name, wanted=f"command/{name}")[0].disconnect()
    server, _ = site.device("server")
    for name in ("nobody", "returns", "abandoned"):
        server.publish(f"command/{name}", b"close", qos=1).wait_for_publish()
        time.sleep(1)

    until("the retention", lambda: start_of(site, "mqtt") == 1)
    time.sleep(3)
    _, payloads = site.device("returns")
    expect("the session's messages", until("a message", lambda: payloads), [b"close"])
    until("the retention of the received message", lambda: start_of(site, "mqtt") == 2)

    expect("an unconfirmed bound", site.attempt("config set mqtt.max.queued.ms=1000").returncode, 2)
    site.do("config set mqtt.max.queued.ms=1000 --yes")
    until("the end of the claim", lambda: start_of(site, "mqtt") == 3)


def later_ttl(site: Site) -> None:
    """A message keeps the TTL that its queue had when it arrived, also after a restart."""
    site.start()
    site.channel().queue_declare("jobs", durable=True)
    site.do("topic produce jobs", "old\n")
    site.do("amqp policy set short ^jobs message-ttl=500")
    site.do("topic produce jobs", "new\n")
    site.restart()
    time.sleep(1)
    expect("what is delivered", drain(site.channel(), "jobs"), [b"old"])


def full_retained(site: Site) -> None:
    """A retained message is refused if there is no room for it, and the old one stays."""
    site.start({"mqtt.max.retained.bytes": "200000"})
    reasons: dict[int, int] = {}
    client = Client(CallbackAPIVersion.VERSION2, "sensor", protocol=MQTTv5)
    client.on_publish = lambda _client, _data, number, reason, _properties: reasons.update({number: reason.value})
    client.connect("127.0.0.1", site.ports["mqtt"][-1])
    client.loop_start()
    site.cleanup.callback(client.disconnect)

    def retain(name: str, payload: bytes, note: str = "") -> bool:
        properties = Properties(PacketTypes.PUBLISH)
        properties.UserProperty = ("note", note)
        sent = client.publish(name, payload, qos=1, retain=True, properties=properties)
        until("PUBACK", lambda: sent.mid in reasons)
        return reasons[sent.mid] < 0x80

    expect("whether the first is retained", retain("plant/first", b"old"), True)
    accepted = sum(retain(f"plant/{number}", bytes(10), "n" * 10_000) for number in range(40))
    expect("whether a larger value is retained", retain("plant/first", bytes(50_000)), False)
    expect("the reasons", sorted(set(reasons.values())), [0, 0x97])

    _, payloads = site.device("panel", wanted="plant/#")
    until("all acknowledged messages", lambda: len(payloads) == 1 + accepted, PATIENCE_SECONDS / 4)
    expect("whether the old value has stayed", b"old" in payloads, True)


def unconfirmed(site: Site) -> None:
    """Each command that would drop waiting messages refuses without --yes, and changes nothing."""
    site.start({"mqtt.rules": "plant/=sensors"})
    site.channel().queue_declare("invoices", durable=True)
    site.channel().queue_declare("events", durable=True, arguments={"x-queue-type": "stream"})
    site.do("topic produce events", "a\n")
    site.device("archive", wanted="plant/#")[0].disconnect()
    site.device("sensor")[0].publish("plant/7", b"waits", qos=1).wait_for_publish()
    site.do("topic produce invoices", "a\nb\nc\n")
    site.do("group seek audit invoices --to start")
    until("the backlogs", lambda: sum(it["waiting"] or 0 for it in site.walser("backlog")["items"]) == 7)
    definitions = site.work / "definitions.json"
    definitions.write_text(json.dumps({"policies": [{"name": "p", "pattern": "^inv", "definition": {"max-length": 1}}]}))

    for line in ("topic delete invoices", "topic alter invoices --config retention.ms=1", "config set mqtt.rules=orders/=orders",
                 "amqp queue purge invoices", "amqp queue delete invoices", "amqp policy set none ^inv max-length=0",
                 f"amqp import {definitions}", "group seek audit --to end", "group delete audit", "mqtt forget archive"):
        refused = site.attempt(line)
        expect(line, refused.returncode, 2)
        says(refused.stderr, " waiting", "--yes")
    says(site.attempt("amqp queue delete events").stderr, "stream 'events'", "--yes")
    expect("the waiting messages", sum(it["waiting"] for it in site.walser("backlog")["items"]), 7)


def point_in_time(site: Site) -> None:
    """A restore up to a time names the records that were deleted since, and takes no position from after that time."""
    backups = site.work / "backups"
    site.start()
    site.do("topic create orders --partitions 1")
    site.do("topic produce orders", "order\n" * 10)
    site.do("group seek billing orders --to 3")
    site.do(f"backup create {backups}")
    time.sleep(1.1)
    moment = int(time.time())
    time.sleep(1.1)

    site.do("group seek billing orders --to 9 --yes")
    site.do("topic trim orders --before 2 --yes")
    site.do(f"backup create {backups}")
    site.do("group delete billing --yes")
    says(site.do(f"backup restore {backups} --topics orders --as restored --until @{moment}"), "lacks the offsets from 0 to 1", "--id")
    until("the earlier position", lambda: [it["waiting"] for it in site.walser("backlog")["items"]] == [7])


def restored_stream(site: Site) -> None:
    """A stream queue returns from a backup with its offsets."""
    backups = site.work / "backups"
    stream = {"x-queue-type": "stream"}
    site.start()
    with closing(site.channel()) as channel:
        channel.queue_declare("events", durable=True, arguments=stream)
        site.do("topic produce events", "".join(f"{it}\n" for it in range(10)))
        site.do("topic trim events --before 6 --yes")
        site.do(f"backup create {backups}")
        channel.queue_delete("events")

        site.do(f"backup restore {backups} --topics events")
        channel.queue_declare("events", durable=True, arguments=stream)
        channel.basic_qos(prefetch_count=10)
        messages = channel.consume("events", arguments={"x-stream-offset": 8}, inactivity_timeout=PATIENCE_SECONDS)
        expect("the messages from offset 8", [next(messages)[2], next(messages)[2]], [b"8", b"9"])


def late_subscriber(site: Site) -> None:
    """A subscription gets no older message from behind an open transaction, also after a reconnection."""
    site.start()
    server, _ = site.device("server")
    server.publish("news/0", b"first", qos=1).wait_for_publish()
    producer = Producer({"bootstrap.servers": site.brokers.bootstrap, "transactional.id": "slow"})
    producer.init_transactions()
    producer.begin_transaction()
    producer.produce("mqtt", key="other", value=b"open")
    producer.flush()
    server.publish("news/1", b"older", qos=1).wait_for_publish()
    server.publish("news/2", b"retained", qos=1, retain=True).wait_for_publish()

    site.device("reader", wanted="news/#")[0].disconnect()
    _, shared = site.device("worker", wanted="$share/workers/news/#")
    _, payloads = site.device("reader")
    server.publish("news/3", b"newer", qos=1).wait_for_publish()
    producer.commit_transaction()

    until("the messages", lambda: {b"newer", b"retained"} <= set(payloads) and shared)
    expect("the messages", (sorted(payloads), shared), ([b"newer", b"retained"], [b"newer"]))
