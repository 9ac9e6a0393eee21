"""Stream queues: logs that consumers read from an offset, and do not empty."""

import time
from datetime import UTC, datetime
from typing import Any

from pika.exceptions import ChannelClosedByBroker, ConnectionClosedByBroker
from scene import Consumer, Scene, becomes, closes, extensions, scenario

from harness.lab import expect


def stream(scene: Scene, bodies: str = "", **arguments: Any) -> str:
    """Declares a stream with messages. Each is confirmed before the next, so each is a chunk of its own."""
    return scene.filled(bodies, queue_type="stream", **arguments)


def reader(scene: Scene, offset: object, prefetch: int = 100, **arguments: Any) -> Consumer:
    """A consumer of the scenario's stream, on a new connection."""
    return scene.consumer(scene.name(), prefetch, arguments=extensions(arguments | {"stream_offset": offset}))


def invalid(argument: str, queue: str) -> str:
    """The start of the text that refuses an argument."""
    return f"PRECONDITION_FAILED - invalid arg '{argument}' for queue '{queue}' in vhost '/'"


@scenario
def stream_replay(scene: Scene) -> None:
    """Each consumer of a stream gets every message, also after another has acknowledged it."""
    stream(scene, "a b c")
    first = reader(scene, "first")
    first.gets("a b c")
    first.channel.basic_ack(3, multiple=True)

    second = reader(scene, "first")
    expect("offset and redelivered", [(it.headers, it.method.redelivered) for it in second.gets("a b c")],
           [({"x-stream-offset": offset}, False) for offset in range(3)])

    scene.send(scene.name(), "d")
    first.gets("d")
    second.gets("d")


@scenario
def stream_named_offsets(scene: Scene) -> None:
    """`last` starts at the last chunk of a stream. `next` and no offset start after it."""
    queue = stream(scene, "a b c")
    last = reader(scene, "last")
    last.gets("c")
    later = [reader(scene, "next"), scene.consumer(queue, 100)]

    scene.send(queue, "d")
    for consumer in (last, *later):
        consumer.gets("d")


@scenario
def stream_empty(scene: Scene) -> None:
    """On an empty stream, `first`, `last`, `next` and 0 all start at the first message."""
    queue = stream(scene)
    consumers = [reader(scene, offset) for offset in ("first", "last", "next", 0)]
    scene.send(queue, "a")
    for consumer in consumers:
        consumer.gets("a")


@scenario
def stream_numeric_offsets(scene: Scene) -> None:
    """A number is an offset in a stream. A negative one starts at the first message, and a future one waits."""
    queue = stream(scene, "a b c")
    reader(scene, 1).gets("b c")
    reader(scene, -1).gets("a b c")

    at_end = reader(scene, 3)
    beyond = reader(scene, 5)
    scene.send(queue, "d e f")
    at_end.gets("d e f")
    beyond.gets("f")


@scenario
def stream_timestamps(scene: Scene) -> None:
    """A timestamp starts where the stream was at that time. A future one starts at the end."""
    queue = stream(scene, "a b")
    # AMQP's timestamps are whole seconds.
    time.sleep(2)
    between = datetime.now(UTC)
    # The broker's clock counts, not the message's property.
    scene.send(queue, "c d", timestamp=5)

    reader(scene, between).gets("c d")
    reader(scene, datetime(2001, 1, 1, tzinfo=UTC)).gets("a b c d")
    future = reader(scene, datetime(2100, 1, 1, tzinfo=UTC))
    scene.send(queue, "e")
    future.gets("e")


@scenario
def stream_intervals(scene: Scene) -> None:
    """An interval such as `1h` starts that long ago in a stream."""
    queue = stream(scene, "old")
    time.sleep(7)
    scene.send(queue, "new")

    reader(scene, "5s").gets("new")
    for interval in ("1m", "1h", "1D", "1M", "1Y"):
        reader(scene, interval).gets("old new")


@scenario
def stream_bad_offsets(scene: Scene) -> None:
    """An offset that has no meaning is refused, as is any offset on a queue that is no stream."""
    stream(scene, "a")
    for offset in ("2", "0s", "1d"):
        with closes("channel", 406):
            reader(scene, offset)

    # RabbitMQ answers this one with an internal error, so any refusal counts.
    try:
        reader(scene, "junk")
    except (ChannelClosedByBroker, ConnectionClosedByBroker):
        pass
    else:
        raise RuntimeError("the offset `junk` was accepted")

    for kind in ("classic", "quorum"):
        queue = scene.queue(kind, queue_type=kind)
        with closes("channel", 406, f"{invalid('x-stream-offset', queue)} of queue type rabbit_{kind}_queue"):
            scene.consumer(queue, 1, arguments={"x-stream-offset": "first"})


@scenario
def stream_message(scene: Scene) -> None:
    """A stream keeps a message's route and properties, ignores its TTL, and sets its offset."""
    exchange = scene.exchange("topic")
    scene.admin.queue_bind(stream(scene), exchange, "a.*")
    properties = {"content_type": "a/b", "message_id": "m", "correlation_id": "c", "reply_to": "r", "timestamp": 5,
                  "priority": 3, "expiration": "1", "delivery_mode": 2}
    scene.send("a.b", "a", exchange, headers={"n": 1, "x-stream-offset": 77}, **properties)
    time.sleep(0.5)

    message, = reader(scene, "first").gets("a")
    expect("the route", (message.method.exchange, message.method.routing_key), (exchange, "a.b"))
    expect("the properties", {name: getattr(message.properties, name) for name in properties}, properties)
    expect("the headers", message.headers, {"n": 1, "x-stream-offset": 0})


@scenario
def stream_credit(scene: Scene) -> None:
    """On a stream, an ack, a nack, a reject and a recover all free the prefetch, and nothing comes again."""
    stream(scene, "a b c d e f g h i")
    consumer = reader(scene, "first", prefetch=2)
    consumer.gets("a b")
    consumer.is_quiet()

    consumer.channel.basic_ack(1)
    consumer.gets("c")
    consumer.channel.basic_nack(2, requeue=True)
    consumer.gets("d")
    consumer.channel.basic_reject(3, requeue=False)
    consumer.gets("e")
    consumer.is_quiet()

    consumer.channel.basic_recover(requeue=True)
    consumer.gets("f g")
    consumer.is_quiet()


@scenario
def stream_consumer_leaves(scene: Scene) -> None:
    """What a consumer of a stream leaves unacknowledged goes to no other consumer."""
    stream(scene, "a b")
    leaving = reader(scene, "first")
    leaving.gets("a b")
    staying = reader(scene, "next")
    leaving.channel.connection.close()

    scene.send(scene.name(), "c")
    staying.gets("c")
    staying.is_quiet()


@scenario
def stream_long(scene: Scene) -> None:
    """A consumer reads a long stream in order, from an offset inside a batch."""
    queue = stream(scene)
    channel = scene.channel()
    for number in range(3000):
        channel.basic_publish("", queue, str(number))

    reader(scene, 2999).gets("2999")
    consumer = reader(scene, 1234, prefetch=100)
    for start in range(1234, 2934, 100):
        messages = consumer.take(100)
        expect("body and offset", [(int(it.body), it.headers["x-stream-offset"]) for it in messages],
               [(number, number) for number in range(start, start + 100)])
        consumer.channel.basic_ack(messages[-1].tag, multiple=True)


@scenario
def stream_count(scene: Scene) -> None:
    """A stream counts the messages that it keeps, whether they were read or not."""
    queue = stream(scene, "a b")
    consumer = reader(scene, "first")
    consumer.gets("a b")
    consumer.channel.basic_ack(2, multiple=True)
    scene.send(queue, "c")
    becomes("the messages", lambda: scene.counts(queue)[0], 3)


@scenario
def stream_properties(scene: Scene) -> None:
    """A stream is durable, has a name, and is neither exclusive nor deleted automatically."""
    queue = scene.name()
    arguments = {"x-queue-type": "stream"}
    refused = {"non-durable": {"durable": False}, "exclusive-owner": {"exclusive": True}, "auto-delete": {"auto_delete": True}}
    for name, options in refused.items():
        with closes("channel", 406, f"PRECONDITION_FAILED - invalid property '{name}' for queue '{queue}' in vhost '/'"):
            scene.channel().queue_declare(queue, arguments=arguments, **({"durable": True} | options))
    with closes("channel", 406):
        scene.channel().queue_declare("", durable=True, arguments=arguments)


@scenario
def stream_arguments(scene: Scene) -> None:
    """A stream takes arguments for retention, and refuses those of other queues."""
    stream(scene, max_age="7D", max_length_bytes=10**9, stream_max_segment_size_bytes=10**8, initial_cluster_size=1,
           queue_leader_locator="balanced", stream_filter_size_bytes=32)

    queue = scene.name("refused")
    foreign = extensions({"message_ttl": 1000, "expires": 100_000, "max_length": 5, "max_priority": 5, "overflow": "drop-head",
                          "dead_letter_exchange": "x", "single_active_consumer": True, "delivery_limit": 3})
    for name, value in foreign.items():
        with closes("channel", 406, f"{invalid(name, queue)} of queue type rabbit_stream_queue"):
            scene.channel().queue_declare(queue, durable=True, arguments={"x-queue-type": "stream", name: value})


@scenario
def stream_max_age(scene: Scene) -> None:
    """`x-max-age` is a positive number and a unit, belongs only to streams, and cannot change."""
    def declare(suffix: str, **arguments: Any) -> None:
        scene.channel().queue_declare(scene.name(suffix), durable=True, arguments=extensions(arguments))

    for unit in "YMDhms":
        scene.queue(f"unit-{ord(unit)}", queue_type="stream", max_age=f"10{unit}")
    for age in ("0s", "1d", "1", "1.5h", "1h30m", 10):
        with closes("channel", 406):
            declare("bad", queue_type="stream", max_age=age)
    with closes("channel", 406):
        declare("classic", max_age="1h")

    stream(scene, max_age="1h")
    declare("q", queue_type="stream", max_age="1h")
    with closes("channel", 406):
        declare("q", queue_type="stream", max_age="2h")
    with closes("channel", 406):
        declare("q", queue_type="quorum")


@scenario
def stream_refusals(scene: Scene) -> None:
    """A consumer of a stream needs its own prefetch and acknowledgements. A get and a purge are refused."""
    queue = stream(scene, "a")
    place = f"queue '{queue}' in vhost '/'"
    with closes("channel", 406, f"PRECONDITION_FAILED - consumer prefetch count is not set for stream {place}"):
        scene.consumer(queue)
    with closes("connection", 540, f"NOT_IMPLEMENTED - automatic acknowledgement not supported by stream {place}"):
        scene.consumer(queue, 1, auto_ack=True)
    with closes("channel", 406):
        reader(scene, "first", priority=1)

    channel = scene.channel()
    channel.basic_qos(prefetch_count=1)
    channel.basic_qos(prefetch_count=1, global_qos=True)
    with closes("connection", 540, f"NOT_IMPLEMENTED - {place} does not support global qos"):
        Consumer(channel, queue)

    with closes("connection", 540):
        scene.channel().basic_get(queue)
    with closes("connection", 540):
        scene.channel().queue_purge(queue)
    reader(scene, "first").gets("a")


@scenario
def stream_filter(scene: Scene) -> None:
    """A consumer of a stream can ask for the messages with certain filter values."""
    queue = stream(scene)
    for body, value in (("a", "red"), ("b", "blue"), ("c", None), ("d", "green"), ("e", "red")):
        scene.send(queue, body, headers=value and {"x-stream-filter-value": value})

    reader(scene, "first", stream_filter="red").gets("a e")
    reader(scene, "first", stream_filter=["red", "blue"]).gets("a b e")
    reader(scene, "first", stream_filter="red", stream_match_unfiltered=True).gets("a c e")


@scenario
def stream_transaction(scene: Scene) -> None:
    """A transaction publishes to a stream, and its acknowledgements free the prefetch at the commit."""
    queue = stream(scene)
    channel = scene.channel()
    channel.tx_select()
    channel.basic_publish("", queue, "lost")
    channel.tx_rollback()
    for body in "ab":
        channel.basic_publish("", queue, body)
    channel.tx_commit()

    channel.basic_qos(prefetch_count=1)
    consumer = Consumer(channel, queue, arguments={"x-stream-offset": "first"})
    consumer.gets("a")
    channel.basic_ack(1)
    consumer.is_quiet()
    channel.tx_commit()
    consumer.gets("b")


@scenario
def stream_dead_letters(scene: Scene) -> None:
    """A stream can collect the dead letters of a queue."""
    target = stream(scene)
    source = scene.queue("source", dead_letter_exchange="", dead_letter_routing_key=target)
    scene.send(source, "a")
    scene.admin.basic_reject(scene.get(scene.admin, source).tag, requeue=False)

    message, = reader(scene, "first").gets("a")
    expect("the reason", message.headers.get("x-first-death-reason"), "rejected")


@scenario
def stream_cancel_and_delete(scene: Scene) -> None:
    """A cancelled consumer of a stream gets no more. A stream that is deleted and declared again starts empty."""
    queue = stream(scene, "a")
    consumer = reader(scene, "first")
    consumer.gets("a")
    consumer.channel.basic_cancel(consumer.tag)
    scene.send(queue, "b")
    consumer.is_quiet()
    consumer.channel.basic_ack(1)
    consumer.channel.close()

    scene.admin.queue_delete(queue)
    scene.goes("queue", queue)
    stream(scene, "c")
    expect("the headers", reader(scene, "first").gets("c")[0].headers, {"x-stream-offset": 0})
