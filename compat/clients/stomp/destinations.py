"""Scenarios for RabbitMQ's destinations, the arguments of queues, and messages to and from pika."""

import time

import pika

from clients.stomp.scene import Scene, every_version, newest, versions
from harness.lab import expect
from harness.scenarios import SILENCE_SECONDS, expect_some

DURABLE = {"durable": "true", "auto-delete": "false"}


@every_version
def queue(scene: Scene) -> None:
    """/queue is created on demand, and keeps messages with their headers."""
    headers = {"content-type": "text/plain", "correlation-id": "c", "persistent": "true", "mine": "v"}
    scene.send("a", "b", headers=headers)
    first, second = scene.subscriber().only("a", "b")
    expect_some("MESSAGE", first.headers, headers | {"destination": scene.queue, "subscription": "s", "redelivered": "false"})
    expect("whether the message ids differ", first.headers.get("message-id") != second.headers.get("message-id"), True)


@versions("1.0")
def without_id(scene: Scene) -> None:
    """In 1.0, the destination alone names a subscription."""
    client = scene.connect()
    client.ask("SUBSCRIBE", {"destination": scene.queue})
    scene.send("a")
    expect_some("MESSAGE", client.only("a")[0].headers, {"subscription": None})
    client.ask("UNSUBSCRIBE", {"destination": scene.queue})
    scene.send("b")
    client.only()


@newest
def competing(scene: Scene) -> None:
    """The subscribers of a queue take turns."""
    clients = [scene.subscriber(), scene.subscriber()]
    time.sleep(SILENCE_SECONDS)
    scene.send(*"abcdef")
    expect("messages", sorted(it.message().body.decode() for it in clients for _ in range(3)), list("abcdef"))


@every_version
def unsubscribe(scene: Scene) -> None:
    """UNSUBSCRIBE ends one subscription of a connection, and frees its id."""
    client = scene.subscriber()
    client.subscribe(scene.topic, headers={"id": "t"})
    client.ask("UNSUBSCRIBE", {"id": "s"})
    scene.send("a")
    scene.send("b", to=scene.topic)
    expect_some("MESSAGE", client.only("b")[0].headers, {"subscription": "t"})
    client.subscribe(scene.queue)
    client.only("a")


@newest
def amq_queue(scene: Scene) -> None:
    """/amq/queue uses an existing queue, whatever its arguments; `%2F` is a slash."""
    scene.declare("/a", {"x-max-length": 2})
    scene.send(*"abc", to=f"/amq/queue/{scene.name}%2Fa")
    expect_some("MESSAGE", scene.subscriber(f"/amq/queue/{scene.name}%2Fa").only("b", "c")[0].headers,
                {"destination": f"{scene.queue}%2Fa"})


@every_version
def topic(scene: Scene) -> None:
    """Each subscriber of /topic gets what is sent after it has subscribed."""
    scene.send("before", to=scene.topic)
    clients = [scene.subscriber(scene.topic), scene.subscriber(scene.topic)]
    scene.send("a", "b", to=scene.topic)
    for client in clients:
        expect_some("MESSAGE", client.only("a", "b")[0].headers, {"destination": scene.topic})
    clients[0].disconnect()
    # RabbitMQ drops the connection of a sender whose message meets a queue that is being deleted.
    time.sleep(SILENCE_SECONDS)
    scene.send("c", to=scene.topic)
    scene.subscriber(scene.topic).only()


@newest
def wildcards(scene: Scene) -> None:
    """In a topic, `*` stands for one word and `#` for any number."""
    one, many = scene.subscriber(f"{scene.topic}.*"), scene.subscriber(f"{scene.topic}.#")
    for suffix in ("", ".a", ".a.b"):
        scene.send(f"m{suffix}", to=scene.topic + suffix)
    expect_some("MESSAGE", one.only("m.a")[0].headers, {"destination": f"{scene.topic}.a"})
    many.only("m", "m.a", "m.a.b")


@every_version
def durable(scene: Scene) -> None:
    """A durable subscription keeps messages until an UNSUBSCRIBE with `durable`."""
    scene.subscriber(scene.topic, headers=DURABLE).disconnect()
    scene.send("a", to=scene.topic)
    scene.subscriber(scene.topic, headers=DURABLE | {"id": "other"}).only()
    client = scene.subscriber(scene.topic, headers=DURABLE)
    client.only("a")
    client.ask("UNSUBSCRIBE", {"id": "s"})
    scene.send("b", to=scene.topic)
    client.subscribe(scene.topic, headers=DURABLE)
    client.only("b")
    client.ask("UNSUBSCRIBE", {"id": "s"} | DURABLE)
    scene.send("c", to=scene.topic)
    scene.subscriber(scene.topic, headers=DURABLE).only()


@newest
def queue_name(scene: Scene) -> None:
    """`x-queue-name` names the queue of a subscription."""
    scene.subscriber(scene.topic, headers=DURABLE | {"x-queue-name": scene.name}).disconnect()
    scene.send("a", to=scene.topic)
    expect("the body", scene.get()[2], b"a")


@newest
def exchange(scene: Scene) -> None:
    """/exchange binds a subscription with a pattern and sends with a key, or without."""
    scene.channel.exchange_declare(scene.name, "topic")
    name = f"/exchange/{scene.name}"
    with_key, without = scene.subscriber(f"{name}/a.*"), scene.subscriber(name)
    for suffix in ("/a.b", "/b.b", ""):
        scene.send(f"m{suffix}", to=name + suffix)
    expect_some("MESSAGE", with_key.only("m/a.b")[0].headers, {"destination": f"{name}/a.b"})
    without.only("m")


@every_version
def temp_queue(scene: Scene) -> None:
    """/temp-queue in `reply-to` gives each connection its own queue for replies."""
    server, clients = scene.subscriber(), {"a": scene.connect(), "b": scene.connect()}
    for body, client in [*clients.items()] * 2:
        client.ask("SEND", {"destination": scene.queue, "reply-to": "/temp-queue/r"}, body.encode())
        request = server.message()
        expect("the start of reply-to", request.headers.get("reply-to", "")[:13], "/reply-queue/")
        server.ask("SEND", {"destination": request.headers["reply-to"]}, request.body)
    for body, client in clients.items():
        expect_some("the reply", client.only(body, body)[0].headers, {"subscription": "/temp-queue/r"})


@newest
def max_length(scene: Scene) -> None:
    """`x-max-length` as a header drops the oldest messages."""
    headers = {"x-max-length": "2"}
    scene.send(*"abc", headers=headers)
    scene.subscriber(headers=headers).only("b", "c")


@newest
def message_ttl(scene: Scene) -> None:
    """`x-message-ttl` and `x-dead-letter-*` as headers move old messages to another queue."""
    scene.send("a", headers={"x-message-ttl": "200"} | scene.dead_letters())
    expect_some("MESSAGE", scene.subscriber(f"{scene.queue}-dead").only("a")[0].headers, {"x-first-death-reason": "expired"})


@newest
def other_arguments(scene: Scene) -> None:
    """A subscription with other arguments than its queue's is an error."""
    scene.send("a", headers={"x-max-length": "2"})
    client = scene.connect()
    client.send("SUBSCRIBE", {"destination": scene.queue, "id": "s", "x-max-length": "3"})
    expect_some("ERROR", client.wait("ERROR").headers, {"message": "precondition_failed"})


@newest
def expiration(scene: Scene) -> None:
    """A message is dropped after its `expiration`."""
    scene.send("short", headers={"expiration": "100"})
    scene.send("long", headers={"expiration": "600000"})
    time.sleep(0.5)
    expect_some("MESSAGE", scene.subscriber().only("long")[0].headers, {"expiration": "600000"})


@newest
def priority(scene: Scene) -> None:
    """A queue with `x-max-priority` delivers by `priority`."""
    headers = {"x-max-priority": "5"}
    for level in "153":
        scene.send(level, headers=headers | {"priority": level})
    expect_some("MESSAGE", scene.subscriber(headers=headers).only(*"531")[0].headers, {"priority": "5"})


# The same properties as headers of STOMP and as fields of pika.
HEADERS = {"content-type": "a/b", "content-encoding": "e", "persistent": "true", "priority": "3", "correlation-id": "c",
           "expiration": "600000", "amqp-message-id": "i", "timestamp": "1000", "type": "t", "app-id": "p", "user-id": "guest"}
PROPERTIES = {"content_type": "a/b", "content_encoding": "e", "delivery_mode": 2, "priority": 3, "correlation_id": "c",
              "expiration": "600000", "message_id": "i", "timestamp": 1000, "type": "t", "app_id": "p", "user_id": "guest"}


@newest
def to_pika(scene: Scene) -> None:
    """pika reads headers as properties, and /topic is `amq.topic`."""
    scene.channel.queue_bind(scene.declare(), "amq.topic", scene.name)
    scene.send("m", to=scene.topic, headers=HEADERS | {"mine": "v"})
    method, properties, body = scene.get()
    expect("exchange, key and body", (method.exchange, method.routing_key, body), ("amq.topic", scene.name, b"m"))
    expect_some("the properties", vars(properties), PROPERTIES)
    expect_some("the headers", properties.headers or {}, {"mine": "v", "destination": None, "priority": None})


@newest
def from_pika(scene: Scene) -> None:
    """pika's properties and simple headers arrive as headers."""
    client = scene.subscriber()
    headers = {"text": "a:b", "number": 5}
    scene.channel.basic_publish("", scene.name, b"\0m", pika.BasicProperties(reply_to="r", headers=headers, **PROPERTIES))
    wanted = {"text": "a:b", "number": "5", "reply-to": "/reply-queue/r", "destination": scene.queue}
    expect_some("MESSAGE", client.only("\0m")[0].headers, HEADERS | wanted)


@newest
def reply_from_pika(scene: Scene) -> None:
    """pika answers a request whose `reply-to` is a /temp-queue."""
    client = scene.connect()
    client.ask("SEND", {"destination": scene.queue, "reply-to": "/temp-queue/r"}, b"request")
    scene.channel.basic_publish("", scene.get()[1].reply_to, b"reply")
    client.only("reply")
