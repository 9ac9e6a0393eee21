"""Publishing: contents, confirms, returns, transactions and direct replies."""

import random
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any

import pika
from pika.exceptions import UnroutableError
from scene import Consumer, Scene, pump, scenario

from harness.lab import expect

REPLY_TO = "amq.rabbitmq.reply-to"


@scenario
def properties(scene: Scene) -> None:
    """All properties arrive unchanged, and none is added to a message with an id."""
    sent: dict[str, Any] = {
        "content_type": "text/plain", "content_encoding": "gzip", "headers": {"a": "b"}, "delivery_mode": 2, "priority": 7,
        "correlation_id": "c" * 255, "reply_to": "größe", "expiration": "600000", "message_id": "m", "timestamp": 1_700_000_000,
        "type": "t", "user_id": "guest", "app_id": "", "cluster_id": "c"}
    queue = scene.queue()
    scene.send(queue, "full", **sent)
    scene.send(queue, "bare", message_id="b")
    for message, wanted in zip(scene.holds(queue, "full bare"), (sent, {"message_id": "b"}), strict=True):
        for name in sent:
            expect(f"{name} of the {message.body.decode()} message", getattr(message.properties, name), wanted.get(name))


@scenario
def header_values(scene: Scene) -> None:
    """Headers keep their values, also nested ones."""
    sent = {"text": "größe", "long": "x" * 70_000, "bytes": b"\0\xff", "flag": True, "small": -5, "big": -2**62, "void": None,
            "decimal": Decimal("3.14"), "time": datetime(2024, 1, 2, 3, 4, 5, tzinfo=UTC), "array": [1, "a", [None], {"k": False}],
            "table": {"inner": {"a": []}, "empty": {}}, "": ""}
    scene.send(scene.queue(), "a", headers=sent)
    found = scene.holds(scene.name(), "a")[0].headers
    expect("the names", sorted(found), sorted(sent))
    for name, value in sent.items():
        expect(f"the header {name}", found[name], value)


@scenario
def body_sizes(scene: Scene) -> None:
    """Bodies may be empty, end at the edge of a frame, or have 10 MB."""
    queue = scene.queue()
    consumer = scene.consumer(queue, auto_ack=True)
    for size in (0, 1, 131_064, 131_065, 10_000_000, 0):
        body = random.randbytes(size)
        scene.sender.basic_publish("", queue, body)
        found = consumer.take(1)[0].body
        expect("the size, and whether the body is the same", (len(found), found == body), (size, True))


@scenario
def unconfirmed(scene: Scene) -> None:
    """Messages without confirms keep their order, and closing the connection loses none."""
    queue, channel, bodies = scene.queue(), scene.channel(), " ".join(map(str, range(1000)))
    for body in bodies.split():
        channel.basic_publish("", queue, body.encode())
    channel.connection.close()
    scene.consumer(queue, auto_ack=True).gets(bodies)


@scenario
def own_writes(scene: Scene) -> None:
    """A get or a purge sees what its channel has published just before."""
    queue, channel = scene.queue(), scene.channel()
    for body in (b"a", b"b", b"c"):
        channel.basic_publish("", queue, body)
        expect("the body", channel.basic_get(queue, auto_ack=True)[2], body)
    channel.basic_publish("", queue, b"d")
    expect("purged messages", channel.queue_purge(queue).method.message_count, 1)


@scenario
def mandatory(scene: Scene) -> None:
    """An unroutable mandatory message returns whole, before its confirm."""
    exchange, returned = scene.exchange(), []
    try:
        scene.sender.basic_publish(exchange, "k", b"a", pika.BasicProperties(message_id="m"), mandatory=True)
    except UnroutableError as error:
        returned = [(it.method.reply_code, it.method.reply_text, it.method.exchange, it.method.routing_key, it.properties.message_id, it.body)
                    for it in error.messages]
    expect("returns", returned, [(312, "NO_ROUTE", exchange, "k", "m", b"a")])
    scene.bound(exchange, "k")
    scene.sender.basic_publish(exchange, "k", b"b", mandatory=True)


@scenario
def mandatory_unconfirmed(scene: Scene) -> None:
    """Messages return without confirms too, but only mandatory ones."""
    channel, returned = scene.channel(), list[Any]()
    channel.add_on_return_callback(lambda *parts: returned.append(parts[3]))
    channel.basic_publish("", scene.name(), b"a")
    channel.basic_publish("", scene.name(), b"b", mandatory=True)
    pump(channel, lambda: returned)
    expect("returns", returned, [b"b"])


@scenario
def transaction_sends(scene: Scene) -> None:
    """A commit publishes. A rollback and a closed channel do not."""
    queue, channel = scene.queue(), scene.channel()
    channel.tx_select()
    channel.basic_publish("", queue, b"a")
    channel.tx_rollback()
    channel.basic_publish("", queue, b"b")
    channel.basic_publish("", queue, b"c")
    expect("messages before the commit", channel.queue_declare(queue, passive=True).method.message_count, 0)
    channel.tx_commit()
    channel.tx_commit()
    channel.basic_publish("", queue, b"d")
    channel.close()
    scene.holds(queue, "b c")


@scenario
def transaction_acks(scene: Scene) -> None:
    """A rollback undoes acknowledgements, and does not requeue."""
    consumer = scene.consumer(scene.filled("a b c"))
    consumer.gets("a b c")
    consumer.channel.tx_select()
    consumer.channel.basic_ack(2, multiple=True)
    consumer.channel.tx_rollback()
    consumer.is_quiet()
    consumer.channel.basic_ack(2)
    consumer.channel.tx_commit()
    consumer.channel.basic_ack(3)
    consumer.channel.close()
    scene.holds(scene.name(), "a c")


@scenario
def direct_reply(scene: Scene) -> None:
    """Direct reply-to carries each answer to its requester."""
    queue = scene.queue()
    server, clients = scene.consumer(queue, auto_ack=True), [scene.consumer(REPLY_TO, auto_ack=True) for _ in range(2)]
    for index, client in enumerate(clients):
        client.channel.basic_publish("", queue, b"q", pika.BasicProperties(reply_to=REPLY_TO, correlation_id=str(index)))
    for request in server.take(2):
        address, index = request.properties.reply_to, request.properties.correlation_id
        expect("the beginning of the address", address[:len(REPLY_TO) + 1], f"{REPLY_TO}.")
        expect("the consumers of the address", scene.counts(address), (0, 1))
        scene.send(address, f"r{index}", correlation_id=index)
    for index, client in enumerate(clients):
        expect("the correlation id", client.gets(f"r{index}")[0].properties.correlation_id, str(index))
        client.channel.close()
    scene.send(address, "late")
    expect("whether Spring's probe succeeds", scene.exists("queue", REPLY_TO), True)


@scenario
def reply_queue(scene: Scene) -> None:
    """A request is answered through an exclusive queue."""
    server, channel = scene.consumer(scene.queue()), scene.channel()
    client = Consumer(channel, address := channel.queue_declare("", exclusive=True).method.queue)
    channel.basic_publish("", scene.name(), b"q", pika.BasicProperties(reply_to=address))
    server.channel.basic_publish("", server.gets("q")[0].properties.reply_to, b"r")
    client.gets("r")
