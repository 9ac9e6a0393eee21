"""The names and lifetimes of queues."""

import time

from scene import Consumer, Scene, closes, scenario

from harness.lab import expect


@scenario
def declare_counts(scene: Scene) -> None:
    """A declaration can be repeated, and counts ready messages and consumers."""
    queue = scene.filled("a b c", max_length=9)
    scene.consumer(queue, prefetch=1).gets("a")
    answer = scene.channel().queue_declare(queue, durable=True, arguments={"x-max-length": 9, "unknown": 1}).method
    expect("the answer", (answer.queue, answer.message_count, answer.consumer_count), (queue, 2, 1))


@scenario
def odd_names(scene: Scene) -> None:
    """Names may have any characters and 255 bytes."""
    suffixes = ["a.b", "a_b", "A.b", "a b/c@d:%41", "größe", "n" * (255 - len(scene.name("")))]
    for index, suffix in enumerate(suffixes):
        scene.bound(scene.exchange(suffix=suffix), suffix, suffix)
        scene.send(suffix, str(index), scene.name(suffix))
    for index, suffix in enumerate(suffixes):
        scene.holds(scene.name(suffix), str(index))


@scenario
def server_named(scene: Scene) -> None:
    """The server makes up names. An empty name means the channel's last queue."""
    channel, exchange = scene.channel(), scene.exchange()
    names = [channel.queue_declare("", exclusive=True).method.queue for _ in range(2)]
    expect("the beginnings of different names", [it[:8] for it in set(names)], ["amq.gen-"] * 2)
    channel.queue_bind("", exchange, "k")
    scene.send("k", "a", exchange)
    scene.send(names[1], "b")
    Consumer(channel, "").gets("a b")


@scenario
def exclusive_queue(scene: Scene) -> None:
    """An exclusive queue outlives its channel, and goes with its connection."""
    channel, queue = scene.channel(), scene.name()
    channel.queue_declare(queue, exclusive=True)
    channel.close()
    scene.send(queue, "a b")
    Consumer(channel.connection.channel(), queue).gets("a b")
    channel.connection.close()
    scene.goes("queue", queue)
    again = scene.channel()
    expect("messages in a new one", again.queue_declare(queue, exclusive=True).method.message_count, 0)


@scenario
def exclusive_requeue(scene: Scene) -> None:
    """An exclusive queue has prefetch, requeue and purge like any other."""
    channel, queue = scene.channel(), scene.name()
    channel.queue_declare(queue, exclusive=True)
    scene.send(queue, "a b c")
    channel.basic_qos(prefetch_count=1)
    consumer = Consumer(channel, queue)
    channel.basic_nack(consumer.gets("a")[0].tag)
    expect("redelivered", consumer.gets("a")[0].method.redelivered, True)
    expect("purged messages", channel.queue_purge(queue).method.message_count, 2)


@scenario
def lost_connection(scene: Scene) -> None:
    """A connection that breaks gives back its messages and loses its exclusive queues."""
    queue = scene.filled("a")
    consumer = scene.consumer(queue)
    consumer.channel.queue_declare(scene.name("own"), exclusive=True)
    consumer.gets("a")
    scene.sockets[-1].shutdown(2)
    expect("redelivered", scene.holds(queue, "a")[0].method.redelivered, True)
    scene.goes("queue", scene.name("own"))


@scenario
def auto_delete_queue(scene: Scene) -> None:
    """An auto-delete queue goes with its last consumer. A get is no consumer."""
    channel, queue = scene.channel(), scene.name()
    channel.queue_declare(queue, durable=True, auto_delete=True)
    channel.basic_get(queue)
    channel.connection.close()
    first, second = scene.consumer(queue), scene.consumer(queue)
    first.channel.basic_cancel(first.tag)
    time.sleep(0.5)
    scene.has(queue, 0, 1)
    second.channel.connection.close()
    scene.goes("queue", queue)


@scenario
def expires(scene: Scene) -> None:
    """`x-expires` deletes a queue that nobody consumes, gets from or declares."""
    consumer = scene.consumer(scene.queue("consumed", expires=2000))
    idle, polled = scene.queue("idle", expires=500), scene.queue("polled", expires=2000)
    for _ in range(10):
        scene.admin.basic_get(polled)
        scene.queue("declared", expires=2000)
        time.sleep(0.3)
    names = [idle, polled, scene.name("declared"), scene.name("consumed")]
    expect("which of idle, polled, declared and consumed exist", [scene.exists("queue", it) for it in names], [False, True, True, True])
    consumer.channel.close()
    time.sleep(4)
    expect("which queues exist later", [it for it in names if scene.exists("queue", it)], [])


@scenario
def purge(scene: Scene) -> None:
    """A purge counts and removes ready messages, but not unacknowledged ones."""
    queue, channel = scene.filled("a b c"), scene.channel()
    held = scene.get(channel, queue)
    expect("purged messages", scene.admin.queue_purge(queue).method.message_count, 2)
    scene.send(queue, "d")
    channel.basic_nack(held.tag)
    scene.holds(queue, "a d")


@scenario
def delete(scene: Scene) -> None:
    """A deletion counts the messages. A missing queue is no error, and a new one is empty."""
    queue = scene.filled("a b")
    expect("deleted messages", [scene.admin.queue_delete(queue).method.message_count for _ in range(2)], [2, 0])
    scene.holds(scene.filled("c"), "c")


@scenario
def delete_if(scene: Scene) -> None:
    """`if-empty` and `if-unused` protect a queue or an exchange that is in use."""
    exchange = scene.exchange()
    queue = scene.bound(exchange)
    scene.send(queue, "a")
    with closes("channel", 406, f"PRECONDITION_FAILED - queue '{queue}' in vhost '/' not empty"):
        scene.channel().queue_delete(queue, if_empty=True)
    consumer = scene.consumer(queue, auto_ack=True)
    consumer.gets("a")
    with closes("channel", 406, f"PRECONDITION_FAILED - queue '{queue}' in vhost '/' in use"):
        scene.channel().queue_delete(queue, if_unused=True)
    with closes("channel", 406, f"PRECONDITION_FAILED - exchange '{exchange}' in vhost '/' in use"):
        scene.channel().exchange_delete(exchange, if_unused=True)
    consumer.channel.basic_cancel(consumer.tag)
    scene.admin.queue_delete(queue, if_unused=True, if_empty=True)
    scene.admin.exchange_delete(exchange, if_unused=True)
    expect("whether they exist", (scene.exists("queue", queue), scene.exists("exchange", exchange)), (False, False))
