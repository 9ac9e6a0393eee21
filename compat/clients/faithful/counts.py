"""Counts are of messages: markers, aborted records, hidden records and the letters of others stay out."""

import time
from contextlib import ExitStack, closing
from typing import Any
from urllib.request import urlopen

import confluent_kafka as kafka
import pika
from confluent_kafka.admin import AdminClient, ConfigResource

from clients.faithful.shared import HOST, WAIT_SECONDS, api, channel_of, get, produce, transact
from harness.lab import Lab, expect, until


def backlog_of(lab: Lab, reader: str) -> dict[str, Any]:
    """The row of a group or a queue."""
    return next((it for it in api(lab, f"backlogs?q={reader}")["items"] if it["reader"] == reader), {})


def expect_lag(lab: Lab, name: str, lag: int) -> None:
    """Puts a group at the start of its topic. The command line, the backlog and the metric must come to show this lag."""
    with closing(kafka.Consumer({"bootstrap.servers": lab.brokers.bootstrap, "group.id": name})) as consumer:
        consumer.commit(offsets=[kafka.TopicPartition(name, 0, 0)], asynchronous=False)
    series = f'walser_group_lag{{group="{name}"}} {lag}'
    until("the lag of the command", lambda: [it["lag"] for it in lab.walser("group", "lag", name)] == [lag], WAIT_SECONDS)
    until("the backlog", lambda: backlog_of(lab, name).get("waiting") == lag, WAIT_SECONDS)
    until("the metric", lambda: any(series in urlopen(f"http://{it}/metrics").read().decode().splitlines() for it in lab.http))


def delayed_lag(lab: Lab, _: ExitStack) -> None:
    """A delayed message counts once it is due, and only once."""
    lab.walser("topic", "create", "delayed-lag", "--partitions=1", "--config=delivery.delay=true")
    produce(lab, "delayed-lag", [b"soon"] * 20, {"walser-deliver-after": "300"})
    produce(lab, "delayed-lag", [b"late"] * 7, {"walser-deliver-after": "3600000"})
    expect_lag(lab, "delayed-lag", 20)


def transactional_lag(lab: Lab, _: ExitStack) -> None:
    """Markers and aborted records are no lag."""
    lab.walser("topic", "create", "transactional-lag", "--partitions=1")
    transact(lab, "transactional-lag", commits=3, aborts=2)
    expect_lag(lab, "transactional-lag", 3)


def stream_length(lab: Lab, cleanup: ExitStack) -> None:
    """Nor do they count in a stream queue."""
    channel = channel_of(lab, cleanup)
    channel.queue_declare("stream-length", durable=True, arguments={"x-queue-type": "stream"})
    transact(lab, "stream-length", commits=3, aborts=2)
    until("a length of 3", lambda: channel.queue_declare("stream-length", passive=True).method.message_count == 3, WAIT_SECONDS)


def to_queue(name: str) -> dict[str, Any]:
    """The arguments that send dead letters to a queue."""
    return {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": name}


def own_letters(lab: Lab, cleanup: ExitStack) -> None:
    """Queues that share a dead-letter queue each show their own letters."""
    channel = channel_of(lab, cleanup)
    channel.queue_declare("own-parked", durable=True)
    letters = {"own-busy": 3, "own-calm": 1, "own-unused": 0}
    for queue, count in letters.items():
        channel.queue_declare(queue, durable=True, arguments=to_queue("own-parked"))
        for _ in range(count):
            channel.basic_publish("", queue, b"x")
            channel.basic_reject(get(channel, queue)[0].delivery_tag, requeue=False)
    until("the letters of each queue", lambda: {it: backlog_of(lab, it).get("dead_letters") for it in letters} == letters)


def countdown(lab: Lab, cleanup: ExitStack) -> None:
    """A task on its way through Celery's chain of delays is no dead letter, neither in a stage nor in its work queue."""
    channel = channel_of(lab, cleanup)
    channel.queue_declare("countdown-work", durable=True)
    for exchange in ("countdown", "countdown-delivery"):
        channel.exchange_declare(exchange, "topic", durable=True)
    channel.queue_bind("countdown-work", "countdown", "#")
    channel.exchange_bind("countdown", "countdown-delivery", "#")
    stages = {"countdown-long": (600_000, "countdown-delivery"), "countdown-short": (1, "countdown-long"),
              "countdown-last": (1, "countdown-delivery")}
    for name, (ttl, target) in stages.items():
        channel.exchange_declare(name, "topic", durable=True)
        channel.queue_declare(name, durable=True, arguments={"x-message-ttl": ttl, "x-dead-letter-exchange": target})
        channel.queue_bind(name, name, "#")
    for stage, reached in (("countdown-short", "countdown-long"), ("countdown-last", "countdown-work")):
        channel.basic_publish(stage, "task", b"x")
        while channel.queue_declare(reached, passive=True).method.message_count == 0:
            time.sleep(0.1)
        expect(f"the open letters in {reached}", [it["letters"] for it in lab.walser("dlq", "list", reached)], [0])
    lab.walser("dlq", "redrive", "countdown-work")
    expect("the tasks after a redrive", channel.queue_declare("countdown-work", passive=True).method.message_count, 1)
    expect("the listed letters", [it for it in lab.walser("dlq", "list") if "countdown" in str(it)], [])


def rabbitmq_metrics(lab: Lab, cleanup: ExitStack) -> None:
    """Only the leader reports a queue, so RabbitMQ's dashboards can add up the nodes."""
    def samples(path: str) -> list[str]:
        pages = [urlopen(f"http://{HOST}:{port}/metrics{path}").read().decode() for port in lab.ports["amqp.metrics"]]
        return [line for page in pages for line in page.splitlines() if not line.startswith("#")]

    channel = channel_of(lab, cleanup)
    channel.confirm_delivery()
    channel.queue_declare('metered"', durable=True)
    for _ in range(3):
        channel.basic_publish("", 'metered"', b"x")
    get(channel, 'metered"')

    labels = r'{vhost="/",queue="metered\""}'
    expect("the queue's samples", [it for it in samples("/per-object") if labels in it],
           [f"rabbitmq_queue_{name}{labels} {value}"
            for name, value in {"messages_ready": 2, "messages_unacked": 1, "messages": 3, "consumers": 0}.items()])
    expect("the detailed ones", [it for it in samples("/detailed?family=queue_consumer_count") if labels in it],
           [f"rabbitmq_detailed_queue_consumers{labels} 0"])
    usual = {"identity_info", "connections", "channels", "consumers", "queues", "global_messages_received_total",
             "process_resident_memory_bytes", "disk_space_available_bytes", "alarms_free_disk_space_watermark"}
    names = {it.replace("{", " ").split()[0].removeprefix("rabbitmq_") for it in samples("")}
    expect("the missing metrics", usual - names, set())


def default_factor(lab: Lab, _: ExitStack) -> None:
    """The brokers report the replication factor that a new topic gets."""
    admin = AdminClient({"bootstrap.servers": lab.brokers.bootstrap})
    node = next(iter(admin.list_topics(timeout=WAIT_SECONDS).brokers))
    [answer] = admin.describe_configs([ConfigResource("broker", str(node))]).values()
    expect("the factor", answer.result(WAIT_SECONDS)["default.replication.factor"].value, str(len(lab.nodes)))


def http_lag(lab: Lab, _: ExitStack) -> None:
    """The page of a group and the preview of a reset count messages too, also in a compacted topic."""
    lab.walser("topic", "create", "http-lag", "--partitions=1")
    transact(lab, "http-lag", commits=3, aborts=2)
    expect_lag(lab, "http-lag", 3)
    expect("the lag on the group's page", [it["lag"] for it in api(lab, "groups/http-lag")["offsets"]], [3])
    [change] = api(lab, "groups/http-lag/reset", {"to": "start", "dry_run": True})["changes"]
    expect("the lags in the preview", (change["lag_before"], change["lag_after"]), (3, 3))

    lab.walser("topic", "create", "compacted-lag", "--partitions=1", "--config=cleanup.policy=compact")
    transact(lab, "compacted-lag", commits=3, aborts=2)
    expect_lag(lab, "compacted-lag", 3)


def rejected_among_delayed(lab: Lab, cleanup: ExitStack) -> None:
    """A rejected message is a dead letter, also if its queue has a TTL, or its dead-letter queue has one."""
    def open_letters(queue: str) -> list[int]:
        return [it["letters"] for it in lab.walser("dlq", "list") if it["topic"] == queue]

    channel = channel_of(lab, cleanup)
    channel.queue_declare("mixed-archive", durable=True)
    channel.queue_bind("mixed-archive", "amq.direct", "mixed-archive")
    week = {"x-message-ttl": 7 * 86_400_000}
    channel.queue_declare("mixed-parked", durable=True, arguments=to_queue("mixed-archive") | week)
    channel.queue_declare("mixed-work", durable=True, arguments=to_queue("mixed-parked"))
    for source, target in (("mixed-work", "mixed-parked"), ("mixed-parked", "mixed-archive")):
        channel.basic_publish("", source, b"x")
        channel.basic_reject(get(channel, source)[0].delivery_tag, requeue=False)
        until(f"a dead letter in {target}", lambda queue=target: open_letters(queue) == [1], WAIT_SECONDS)  # type: ignore[misc]


def ttl_or_delay(lab: Lab, cleanup: ExitStack) -> None:
    """What a queue with a TTL passes on is a dead letter, unless a consumer takes it as delayed work."""
    channel = channel_of(lab, cleanup)
    channel.queue_declare("ttl-next", durable=True)
    channel.queue_declare("ttl-first", durable=True, arguments=to_queue("ttl-next") | {"x-message-ttl": 1})
    channel.basic_publish("", "ttl-first", b"x")
    until("the dead letter in the backlog", lambda: backlog_of(lab, "ttl-first").get("dead_letters") == 1, WAIT_SECONDS)
    expect("the listed letters", [it["letters"] for it in lab.walser("dlq", "list", "ttl-next")], [1])

    channel.basic_consume("ttl-next", lambda *_: None)
    until("no letter beside a consumer", lambda: [it["letters"] for it in lab.walser("dlq", "list", "ttl-next")] == [0], WAIT_SECONDS)

    channel.queue_declare("ttl-own", durable=True, arguments=to_queue("ttl-next"))
    channel.basic_publish("", "ttl-own", b"x", pika.BasicProperties(expiration="1"))
    until("the delayed message", lambda: len(lab.walser("dlq", "list", "ttl-next", "--include-settled")) == 2, WAIT_SECONDS)
    expect("the letters after a TTL of the message", [it["letters"] for it in lab.walser("dlq", "list", "ttl-next")], [0])
