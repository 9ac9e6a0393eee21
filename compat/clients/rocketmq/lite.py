"""Lite topics: with the official clients, and their rules through the stub."""

from typing import Any

import confluent_kafka as kafka
from confluent_kafka import admin

from clients.rocketmq.lab import Lab, expect, now_ms, until
from clients.rocketmq.matrix import App
from clients.rocketmq.semantics import pair
from clients.rocketmq.stub import Stub, bodies, ms

ADD, REMOVE, REPLACE = 0, 1, 2


def lite(lab: Lab, client: str) -> None:
    """A consumer gets its own lite topic in order, with retries and dead letters, and goes on after a crash."""
    app = App(lab, client, "sessions")
    lab.configure("mine", {"share.delivery.count.limit": "3"})
    app.do("lite early k", "lite foreign other", "follow mine k", "lite flaky k", "lite poison k", "normal plain")
    lab.produce("sessions", "kafka")
    wanted = ["early", "flaky", "flaky", "poison", "poison", "poison", "kafka"]
    expect("deliveries", [it[0] for it in app.got("mine", wanted)], wanted)
    expect("dead letters", lab.values("dlq.mine"), ["poison"])
    lab.crash()
    app.insist("lite late k")
    expect("after a crash", {it[0] for it in app.got("mine", ["late"])[len(wanted):]} - {"kafka"}, {"late"})
    app.process.kill()


def sync(consumer: Stub, action: int, *names: str, **start: int) -> None:
    """Changes a subscription."""
    consumer.call("SyncLiteSubscription", action=action, lite_topic_set=names, offset_option=start)


def drain(consumer: Stub, count: int) -> list[Any]:
    """Receives and acknowledges so many messages, and whatever comes after them."""
    messages: list[Any] = []
    while more := consumer.take(1) if len(messages) < count else consumer.poll():
        consumer.ack(more)
        messages += more
    return messages


def subscriptions(lab: Lab) -> None:
    """Each lite topic has its own progress, which outlives its subscribers, crashes and new partitions."""
    first, second = pair(lab, "subscriptions")
    # More unread records than a queue can keep open.
    lab.produce("subscriptions", *["unread"] * 20_000)
    sent = {body: first.send(body, lite_topic=body[0]) for body in ("a1", "b1", "a2", "b2", "a3")}
    sync(first, ADD, "a", "none")
    sync(second, ADD, "b")
    held = first.take(1, attempt_id="x")
    expect("the first of a", [(it.body, it.system_properties.lite_topic) for it in held], [(b"a1", "a")])
    expect("a repeated attempt", first.take(1, attempt_id="x"), held)
    expect("b", bodies(drain(second, 2)), ["b1", "b2"])
    sync(first, REMOVE, "a")
    sync(second, ADD, "a")
    expect("while another has the first", second.poll(), [])
    first.call("ChangeInvisibleDuration", receipt_handle=held[0].system_properties.receipt_handle, suspend=True)
    expect("after unsubscribing", first.poll(), [])
    held = second.take(1)
    expect("the attempt after a suspension", held[0].system_properties.delivery_attempt, 1)
    second.ack(held)
    lab.crash()
    expect("before the client has synced again", second.poll(long_polling_timeout=ms(1500)), [])
    sync(second, REPLACE, "a", "b")
    expect("after a crash", bodies(drain(second, 2)), ["a2", "a3"])
    whole = ["a1", "a2", "a3"]
    for start, wanted in (({"policy": 1}, whole), ({"tail_n": 2}, whole[1:]), ({"offset": sent["a3"].offset}, ["a3"]),
                          ({"timestamp": 1}, whole), ({"timestamp": now_ms()}, []), ({"policy": 0}, [])):
        sync(second, ADD, "a", **start)
        expect(f"from {start}", bodies(drain(second, len(wanted))), wanted)
    sync(second, ADD, "k", policy=2)
    first.send("a4", lite_topic="a")
    client = admin.AdminClient(lab.kafka)
    client.create_partitions([admin.NewPartitions("subscriptions", 7)])["subscriptions"].result()
    until("the new partitions", lambda: len(first.call("QueryRoute").message_queues) == 7)
    first.send("a5", lite_topic="a")
    expect("with more partitions", sorted(bodies(drain(second, 2))), ["a4", "a5"])


def crowd(lab: Lab) -> None:
    """One consumer reads 2,000 of 20,000 lite topics, each in order."""
    _, consumer = pair(lab, "crowd", 3)
    producer, names = kafka.Producer(lab.kafka | {"enable.idempotence": True}), [f"s{it}" for it in range(20_000)]
    for turn in "012":
        for name in names:
            producer.produce("crowd", turn, name)
    producer.flush()
    sync(consumer, REPLACE, *names[::10])
    got = dict.fromkeys(names[::10], "")
    for message in drain(consumer, 6000):
        got[message.system_properties.lite_topic] += message.body.decode()
    expect("the messages of each", set(got.values()), {"012"})
