"""Lifetimes of messages, lengths of queues, dead letters and priorities."""

import time
from datetime import UTC, datetime
from typing import Any

from pika.exceptions import NackError
from scene import Message, Scene, scenario

from harness.lab import expect


def with_grave(scene: Scene, **arguments: Any) -> tuple[str, str]:
    """A queue, and the queue that gets its dead letters."""
    exchange = scene.exchange("fanout", "dlx")
    grave = scene.bound(exchange, suffix="grave")
    return scene.queue(dead_letter_exchange=exchange, **arguments), grave


def deaths(message: Message) -> list[tuple[str, str, int]]:
    """The queue, reason and count of each entry in `x-death`."""
    return [(it.get("queue"), it.get("reason"), it.get("count")) for it in message.headers.get("x-death", [])]


def confirmed(scene: Scene, queue: str, bodies: str) -> str:
    """Publishes, and returns the bodies that got no nack."""
    kept = []
    for body in bodies.split():
        try:
            scene.send(queue, body)
        except NackError:
            continue
        kept.append(body)
    return " ".join(kept)


@scenario
def queue_ttl(scene: Scene) -> None:
    """`x-message-ttl` drops messages without any consumer."""
    queue = scene.filled("a b", message_ttl=2000)
    expect("counts", scene.counts(queue), (2, 0))
    scene.has(queue, 0)
    scene.holds(queue, "")


@scenario
def message_ttl(scene: Scene) -> None:
    """An expired message is not delivered, wherever it stands. The shorter of two lifetimes counts."""
    queue = scene.filled("a", message_ttl=60_000)
    scene.send(queue, "b", expiration="100")
    scene.send(queue, "c", expiration="60000")
    scene.send(scene.queue("short", message_ttl=100), "d", expiration="60000")
    time.sleep(0.5)
    scene.consumer(queue).gets("a c")
    scene.holds(scene.name("short"), "")


@scenario
def zero_ttl(scene: Scene) -> None:
    """With a lifetime of 0, only a waiting consumer gets the message."""
    for queue, options in ((scene.queue(message_ttl=0), {}), (scene.queue("plain"), {"expiration": "0"})):
        scene.send(queue, "a", **options)
        time.sleep(0.3)
        consumer = scene.consumer(queue)
        scene.send(queue, "b", **options)
        consumer.gets("b")


@scenario
def held_ttl(scene: Scene) -> None:
    """A held message does not expire, but a requeue does not renew its lifetime."""
    queue, grave = with_grave(scene, message_ttl=1000)
    consumer = scene.consumer(queue)
    scene.send(queue, "a")
    consumer.gets("a")
    time.sleep(1.5)
    scene.holds(grave, "")
    consumer.channel.basic_nack(1)
    consumer.is_quiet()
    expect("deaths", deaths(scene.holds(grave, "a")[0]), [(queue, "expired", 1)])


@scenario
def max_length(scene: Scene) -> None:
    """`x-max-length` drops the head into the dead letters. Held messages do not count."""
    queue, grave = with_grave(scene, max_length=2)
    scene.send(queue, "held")
    scene.get(scene.channel(), queue)
    scene.send(queue, "a b c d")
    expect("deaths", deaths(scene.holds(grave, "a b")[0]), [(queue, "maxlen", 1)])
    scene.holds(queue, "c d")


@scenario
def max_bytes(scene: Scene) -> None:
    """`x-max-length-bytes` counts only bodies."""
    scene.holds(scene.filled("aaaa bbbb cc dddd", max_length_bytes=10, overflow="drop-head"), "bbbb cc dddd")


@scenario
def reject_publish(scene: Scene) -> None:
    """`reject-publish` nacks until there is room, and makes no dead letter."""
    queue, grave = with_grave(scene, max_length=2, overflow="reject-publish")
    expect("confirmed messages", confirmed(scene, queue, "a b c"), "a b")
    scene.holds(queue, "a b")
    expect("confirmed messages", confirmed(scene, queue, "d"), "d")
    scene.holds(grave, "")


@scenario
def reject_bytes(scene: Scene) -> None:
    """`reject-publish` nacks a message that would exceed the bytes."""
    queue = scene.queue(max_length_bytes=10, overflow="reject-publish")
    expect("confirmed messages", confirmed(scene, queue, "aaaa bbbb cccc dd e"), "aaaa bbbb dd")
    scene.holds(queue, "aaaa bbbb dd")


@scenario
def reject_dlx(scene: Scene) -> None:
    """`reject-publish-dlx` nacks and makes a dead letter, for both limits."""
    for limit in ({"max_length": 2}, {"max_length_bytes": 2}):
        queue, grave = with_grave(scene, overflow="reject-publish-dlx", **limit)
        expect("confirmed messages", confirmed(scene, queue, "a b c"), "a b")
        expect("deaths", deaths(scene.holds(grave, "c")[0]), [(queue, "maxlen", 1)])
        scene.holds(queue, "a b")
        scene.admin.queue_delete(queue)


@scenario
def reject_one_of_two(scene: Scene) -> None:
    """One full queue causes a nack, though the other queue takes the message."""
    exchange = scene.exchange("fanout")
    scene.sender.queue_bind(scene.queue("full", max_length=0, overflow="reject-publish"), exchange)
    queue, is_nacked = scene.bound(exchange), False
    try:
        scene.send("", "a", exchange)
    except NackError:
        is_nacked = True
    expect("whether it is nacked", is_nacked, True)
    scene.holds(queue, "a")


@scenario
def dead_letter(scene: Scene) -> None:
    """A rejected message gets `x-death`, and loses its expiration."""
    (queue, grave), exchange = with_grave(scene), scene.exchange()
    scene.admin.queue_bind(queue, exchange, "k")
    scene.send("k", "a", exchange, expiration="60000", message_id="m", headers={"own": 1})
    scene.admin.basic_reject(scene.get(scene.admin, queue).tag, requeue=False)
    dead, = scene.holds(grave, "a")
    expect("exchange, key and redelivered", (dead.method.exchange, dead.method.routing_key, dead.method.redelivered),
           (scene.name("dlx"), "k", False))
    expect("expiration and id", (dead.properties.expiration, dead.properties.message_id), (None, "m"))
    expect("deaths", deaths(dead), [(queue, "rejected", 1)])
    entry, = dead.headers.pop("x-death")
    expect("whether the time is now", abs(datetime.now(UTC) - entry.pop("time")).total_seconds() < 60, True)
    cause = {"queue": queue, "reason": "rejected", "exchange": exchange}
    expect("the entry", entry, cause | {"count": 1, "routing-keys": ["k"], "original-expiration": "60000"})
    expect("headers", dead.headers, {"own": 1} | {f"x-{end}-death-{name}": cause[name] for end in ("first", "last") for name in cause})


@scenario
def delay_chain(scene: Scene) -> None:
    """Dead letters pass along queues with lifetimes. The newest death comes first."""
    target = scene.queue()
    second = scene.queue("2", message_ttl=300, dead_letter_exchange="", dead_letter_routing_key=target)
    first = scene.queue("1", message_ttl=300, dead_letter_exchange="", dead_letter_routing_key=second)
    consumer, began = scene.consumer(target), time.monotonic()
    scene.send(first, "a b")
    dead = consumer.gets("a b")[0]
    expect("whether it has waited", time.monotonic() - began > 0.55, True)
    expect("key and deaths", (dead.method.routing_key, deaths(dead)), (target, [(second, "expired", 1), (first, "expired", 1)]))
    expect("first and last", [dead.headers.get(f"x-{it}-death-queue") for it in ("first", "last")], [first, second])


@scenario
def retry_cycle(scene: Scene) -> None:
    """A cycle with a rejection goes on, and `x-death` counts the rounds."""
    wait = scene.queue("wait", message_ttl=50, dead_letter_exchange="", dead_letter_routing_key=scene.name())
    consumer = scene.consumer(scene.filled("a", dead_letter_exchange="", dead_letter_routing_key=wait))
    for _ in range(3):
        consumer.channel.basic_nack(consumer.gets("a")[0].tag, requeue=False)
    expect("deaths", deaths(consumer.gets("a")[0]), [(wait, "expired", 3), (scene.name(), "rejected", 3)])


@scenario
def dead_cycle(scene: Scene) -> None:
    """A cycle without a rejection drops the message."""
    queue, grave = with_grave(scene, message_ttl=50)
    scene.admin.queue_bind(queue, scene.name("dlx"))
    scene.send(queue, "a")
    watcher = scene.consumer(grave)
    watcher.gets("a")
    watcher.is_quiet()
    scene.holds(queue, "")


@scenario
def dead_end(scene: Scene) -> None:
    """A dead letter without its exchange is dropped. A purge makes no dead letters."""
    queue = scene.filled("a b", dead_letter_exchange=scene.name("dlx"))
    scene.admin.basic_reject(scene.get(scene.admin, queue).tag, requeue=False)
    time.sleep(0.5)
    grave = with_grave(scene)[1]
    scene.admin.queue_purge(queue)
    scene.consumer(grave).is_quiet()


@scenario
def delivery_limit(scene: Scene) -> None:
    """A quorum queue counts deliveries, and makes a dead letter after `x-delivery-limit` returns."""
    queue, grave = with_grave(scene, queue_type="quorum", delivery_limit=2)
    consumer = scene.consumer(queue)
    scene.send(queue, "a")
    for count in (None, 1, 2):
        message, = consumer.gets("a")
        expect("x-delivery-count", message.headers.get("x-delivery-count"), count)
        consumer.channel.basic_reject(message.tag)
    expect("deaths", deaths(scene.holds(grave, "a")[0]), [(queue, "delivery_limit", 1)])
    consumer.is_quiet()


@scenario
def default_delivery_limit(scene: Scene) -> None:
    """The limit of a quorum queue is 20 by default."""
    queue, grave = with_grave(scene, queue_type="quorum")
    consumer = scene.consumer(queue)
    scene.send(queue, "a")
    for _ in range(21):
        consumer.channel.basic_reject(consumer.gets("a")[0].tag)
    scene.holds(grave, "a")


@scenario
def priorities(scene: Scene) -> None:
    """Higher priorities come first, up to `x-max-priority`. Other queues ignore them."""
    for queue, wanted in ((scene.queue(max_priority=5), "c e f b a d"), (scene.queue("plain"), "a b c d e f")):
        for body, priority in zip("abcdef", (None, 1, 5, 0, 200, 3), strict=True):
            scene.send(queue, body, priority=priority)
        found = scene.consumer(queue, prefetch=10).gets(wanted)
        expect("the highest priority", max(it.properties.priority or 0 for it in found), 200)
