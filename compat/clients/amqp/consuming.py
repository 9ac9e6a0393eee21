"""Consumers, gets and acknowledgements."""

import time
from contextlib import suppress
from typing import Any

from pika.exceptions import ChannelClosedByBroker
from scene import Consumer, Scene, closes, pump, scenario

from harness.lab import expect


@scenario
def get(scene: Scene) -> None:
    """A get tells how many messages remain, or that there is none."""
    queue, channel = scene.filled("a b"), scene.channel()
    found = [scene.get(channel, queue, auto_ack) for auto_ack in (True, False)]
    expect("body, tag, rest and redelivered", [(it.body, it.tag, it.method.message_count, it.method.redelivered) for it in found],
           [(b"a", 1, 1, False), (b"b", 2, 0, False)])
    expect("the third get", channel.basic_get(queue)[0], None)
    channel.close()
    scene.holds(queue, "b")


@scenario
def delivery_tags(scene: Scene) -> None:
    """Tags count from 1 on each channel, over all its consumers."""
    first = scene.consumer(scene.filled("a b"), consumer_tag="mine")
    expect("tags", [(it.method.consumer_tag, it.tag) for it in first.gets("a b")], [("mine", 1), ("mine", 2)])
    for channel, suffix, tag in ((first.channel, "same", 3), (first.channel.connection.channel(), "other", 1)):
        scene.send(scene.queue(suffix), "c")
        expect(f"the tag on the {suffix} channel", Consumer(channel, scene.name(suffix)).gets("c")[0].tag, tag)


@scenario
def prefetch(scene: Scene) -> None:
    """Prefetch limits what a consumer holds."""
    consumer = scene.consumer(scene.filled("a b c d e f"), prefetch=2)
    consumer.gets("a b")
    consumer.is_quiet()
    consumer.channel.basic_ack(2)
    consumer.gets("c")
    consumer.is_quiet()
    consumer.channel.basic_ack(3, multiple=True)
    consumer.gets("d e")
    scene.has(scene.name(), 1, 1)


@scenario
def prefetch_each(scene: Scene) -> None:
    """Each consumer of a channel has its own limit. Gets and consumers without acknowledgements have none."""
    queue = scene.filled("a b c d e f")
    first = scene.consumer(queue, prefetch=1)
    first.gets("a")
    Consumer(first.channel, queue).gets("b")
    expect("the get", scene.get(first.channel, queue).body, b"c")
    Consumer(first.channel, queue, auto_ack=True).gets("d e f")


@scenario
def prefetch_global(scene: Scene) -> None:
    """A global prefetch limits the channel."""
    channel = scene.channel()
    channel.basic_qos(prefetch_count=2, global_qos=True)
    Consumer(channel, scene.filled("a b")).gets("a b")
    scene.send(scene.queue("other"), "c d")
    second = Consumer(channel, scene.name("other"))
    second.is_quiet()
    channel.basic_ack(1)
    second.gets("c")
    second.is_quiet()


@scenario
def round_robin(scene: Scene) -> None:
    """Consumers take turns."""
    queue = scene.queue()
    consumers = [scene.consumer(queue) for _ in range(3)]
    scene.send(queue, "0 1 2 3 4 5 6 7 8")
    expect("the shares", sorted([int(it.body) for it in consumer.take(3)] for consumer in consumers), [[0, 3, 6], [1, 4, 7], [2, 5, 8]])


@scenario
def ack(scene: Scene) -> None:
    """An ack takes one message or all up to it. A closed channel requeues the rest in order."""
    consumer = scene.consumer(scene.filled("a b c d e"))
    consumer.gets("a b c d e")
    consumer.channel.basic_ack(4)
    consumer.channel.basic_ack(2, multiple=True)
    consumer.channel.close()
    scene.send(scene.name(), "f")
    expect("redelivered", [it.method.redelivered for it in scene.holds(scene.name(), "c e f")], [True, True, False])


@scenario
def ack_all(scene: Scene) -> None:
    """The tag 0 with `multiple` means all."""
    consumer = scene.consumer(scene.filled("a b"))
    consumer.gets("a b")
    consumer.channel.basic_ack(0, multiple=True)
    consumer.channel.close()
    scene.consumer(scene.name()).is_quiet()


@scenario
def nack(scene: Scene) -> None:
    """A nack or a reject drops messages, or puts them back in their places."""
    queue, channel = scene.filled("a b c d e f g"), scene.channel()
    for _ in range(6):
        scene.get(channel, queue)
    channel.basic_reject(6, requeue=True)
    channel.basic_reject(5, requeue=False)
    channel.basic_nack(2, multiple=True, requeue=False)
    channel.basic_nack(4, multiple=True, requeue=True)
    expect("redelivered", [it.method.redelivered for it in scene.holds(queue, "c d f g")], [True, True, True, False])


@scenario
def endless_requeue(scene: Scene) -> None:
    """A classic queue has no limit on deliveries."""
    consumer = scene.consumer(scene.filled("a"))
    for count in range(40):
        message, = consumer.gets("a")
        expect("tag, redelivered and headers", (message.tag, message.method.redelivered, message.headers), (count + 1, count > 0, {}))
        consumer.channel.basic_reject(message.tag)


@scenario
def recover(scene: Scene) -> None:
    """A recover delivers again what the channel holds."""
    consumer = scene.consumer(scene.filled("a b"))
    consumer.gets("a b")
    consumer.channel.basic_recover(requeue=True)
    expect("tag and redelivered", [(it.tag, it.method.redelivered) for it in consumer.gets("a b")], [(3, True), (4, True)])


@scenario
def cancel(scene: Scene) -> None:
    """A cancelled consumer gets no more, and its channel keeps what it holds."""
    queue = scene.filled("a b")
    consumer = scene.consumer(queue)
    consumer.gets("a b")
    consumer.channel.basic_cancel(consumer.tag)
    scene.send(queue, "c")
    scene.has(queue, 1)
    consumer.channel.basic_ack(1)
    consumer.channel.close()
    scene.holds(queue, "b c")


@scenario
def cancel_notification(scene: Scene) -> None:
    """Deleting a queue cancels its consumers. A late ack is no error."""
    # A new RabbitMQ node misses its first notification.
    scene.consumer(scene.queue("first"))
    scene.admin.queue_delete(scene.name("first"))
    time.sleep(0.5)
    consumer, cancelled = scene.consumer(scene.filled("a")), list[Any]()
    consumer.channel.add_on_cancel_callback(lambda frame: cancelled.append(frame.method.consumer_tag))
    consumer.gets("a")
    scene.admin.queue_delete(scene.name())
    pump(consumer.channel, lambda: cancelled)
    expect("cancelled consumers", cancelled, [consumer.tag])
    consumer.channel.basic_ack(1)
    Consumer(consumer.channel, scene.filled("b"), consumer_tag=consumer.tag).gets("b")


@scenario
def exclusive_consumer(scene: Scene) -> None:
    """An exclusive consumer is the only one."""
    queue = scene.queue()
    for is_first in (True, False):
        consumer = scene.consumer(queue, exclusive=is_first)
        with closes("channel", 403, f"ACCESS_REFUSED - queue '{queue}' in vhost '/' in exclusive use"):
            scene.consumer(queue, exclusive=not is_first)
        consumer.channel.basic_cancel(consumer.tag)


@scenario
def consumer_priority(scene: Scene) -> None:
    """A consumer of lower priority gets only what the higher ones have no room for."""
    queue = scene.queue()
    low, plain, high = (scene.consumer(queue, 2, arguments=it) for it in ({"x-priority": -1}, None, {"x-priority": 5}))
    scene.send(queue, "a b c d e")
    high.gets("a b")
    plain.gets("c d")
    low.gets("e")


@scenario
def single_active(scene: Scene) -> None:
    """With a single active consumer, the next one takes over when the first leaves."""
    queue = scene.queue(single_active_consumer=True)
    first, second = scene.consumer(queue, prefetch=2), scene.consumer(queue)
    scene.send(queue, "a b c")
    first.gets("a b")
    second.is_quiet()
    first.channel.connection.close()
    expect("deliveries", sorted(it.body for it in second.take(3)), [b"a", b"b", b"c"])


@scenario
def many_channels(scene: Scene) -> None:
    """A connection has many channels, and an error closes only one."""
    queue, connection = scene.queue(), scene.connect()
    consumers = [Consumer(connection.channel(), queue) for _ in range(50)]
    with closes("channel", 404):
        connection.channel().basic_get(scene.name("missing"))
    # pika raises the error a second time.
    with suppress(ChannelClosedByBroker):
        connection.process_data_events()
    scene.send(queue, "m " * 50)
    for consumer in consumers:
        consumer.gets("m")
