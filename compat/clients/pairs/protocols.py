"""A writer and a reader for each protocol. Both take a port and the name of a queue, which is also a topic and an MQTT prefix.

A reader is a generator. It yields None when it is ready for the write, and then the message.
"""

import asyncio
import base64
import json
import queue
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from dataclasses import asdict
from typing import Any, NamedTuple
from urllib.parse import urlencode
from urllib.request import Request, urlopen

import confluent_kafka as kafka
import nats
import pika
import proton
import rocketmq
import stomp
from paho.mqtt import client as paho
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from proton.utils import BlockingConnection
from rocketmq.v5.client.connection import RpcClient

from clients.remoting import bridge
from harness import install
from harness.lab import expect, until

HOST = "127.0.0.1"
WAIT_SECONDS = 20
# The application's own headers: an arbitrary one, and the two of W3C Trace Context.
HEADERS = {"colour": "grün: a b", "traceparent": "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
           "tracestate": "rojo=00f067aa0ba902b7, shop@congo=t61rcWkgMzE;a:b"}


class Message(NamedTuple):
    """What has to survive. A protocol without such properties has them as headers."""

    body: bytes
    content_type: str | None
    correlation_id: str | None
    own: dict[str, Any]

    def headers(self) -> dict[str, Any]:
        """All but the body, by the names that a record has."""
        return {"content-type": self.content_type, "correlation-id": self.correlation_id} | self.own


Reading = Iterator[Message | None]


def own(headers: Any) -> dict[str, Any]:
    """All headers that a client has received."""
    return dict(headers or {})


def from_headers(body: bytes, headers: Any) -> Message:
    """The reverse of `Message.headers`."""
    return Message(body, headers.get("content-type"), headers.get("correlation-id"), own(headers))


def write_kafka(port: int, name: str, message: Message) -> None:
    """With librdkafka."""
    producer, errors = kafka.Producer({"bootstrap.servers": f"{HOST}:{port}"}), []
    producer.produce(name, message.body, headers=message.headers(), on_delivery=lambda error, _: errors.append(error))
    producer.flush(WAIT_SECONDS)
    expect("the errors of the delivery", errors, [None])


def read_kafka(port: int, name: str) -> Reading:
    """With librdkafka."""
    yield None
    with closing(kafka.Consumer({"bootstrap.servers": f"{HOST}:{port}", "group.id": name, "enable.auto.commit": False})) as consumer:
        consumer.assign([kafka.TopicPartition(name, 0, 0)])
        record = until("a record", lambda: consumer.consume(1, 0.1), WAIT_SECONDS)[0]
        yield from_headers(record.value(), {key: (value or b"").decode(errors="replace") for key, value in record.headers() or ()})


def rocketmq_settings(port: int) -> Any:
    """Without a login."""
    # If a route arrives at once, the client opens its stream on the calling thread, which then needs the client's event loop.
    asyncio.set_event_loop(RpcClient().get_channel_io_loop())
    return rocketmq.ClientConfiguration(f"{HOST}:{port}", rocketmq.Credentials("", ""), request_timeout=WAIT_SECONDS)


def write_rocketmq(port: int, name: str, message: Message) -> None:
    """With the gRPC client."""
    producer, sent = rocketmq.Producer(rocketmq_settings(port), [name]), rocketmq.Message()
    sent.topic, sent.body = name, message.body
    for key, value in message.headers().items():
        sent.add_property(key, value)
    with ExitStack() as cleanup:
        producer.startup()
        cleanup.callback(producer.shutdown)
        producer.send(sent)


def read_rocketmq(port: int, name: str) -> Reading:
    """With a simple consumer. Its group begins at the end of the topic, with the first receive."""
    consumer = rocketmq.SimpleConsumer(rocketmq_settings(port), name, {name: rocketmq.FilterExpression()}, await_duration=1)
    with ExitStack() as cleanup:
        consumer.startup()
        cleanup.callback(consumer.shutdown)
        consumer.receive(1, 30)
        yield None
        got = until("a message", lambda: consumer.receive(1, 30), WAIT_SECONDS)[0]
        yield from_headers(got.body, got.properties)


def remoting_client(port: int, name: str, kind: str, listener: bridge.Listener, cleanup: ExitStack) -> Any:
    """A program with one Go client, which is named after its kind."""
    program = bridge.Bridge("go", install.RUNS / "pairs" / "remoting" / f"{name}-{kind}")
    cleanup.callback(program.kill)
    program.listeners[kind] = listener
    program.call("start", name=kind, settings=asdict(bridge.Settings(kind, kind, f"{HOST}:{port}", name, name)))
    return program


def write_remoting(port: int, name: str, message: Message) -> None:
    """With the classic client for Go."""
    draft = bridge.Draft(message.body.decode(errors="surrogateescape"), properties=message.headers())
    with ExitStack() as cleanup:
        program = remoting_client(port, name, "producer", lambda *_: "", cleanup)
        program.call("send", name="producer", mode="sync", queue=-1, messages=[draft.encoded(name)])


def read_remoting(port: int, name: str) -> Reading:
    """With a push consumer of the classic client for Go."""
    def consume(_step: str, delivery: Any) -> str:
        deliveries.put(delivery)
        return "done"

    yield None
    deliveries = queue.Queue[Any]()
    with ExitStack() as cleanup:
        remoting_client(port, name, "push", consume, cleanup)
        got = deliveries.get(timeout=WAIT_SECONDS)
        yield from_headers(got.body.encode(errors="surrogateescape"), got.properties)


def write_http(port: int, name: str, message: Message) -> None:
    """The body of the request is the value."""
    query = urlencode([("header", f"{key}:{value}") for key, value in message.headers().items()])
    urlopen(Request(f"http://{HOST}:{port}/api/v1/topics/{name}/record?{query}", message.body), timeout=WAIT_SECONDS).close()


def read_http(port: int, name: str) -> Reading:
    """With a search."""
    yield None
    url = f"http://{HOST}:{port}/api/v1/topics/{name}/records"
    record = until("a record", lambda: json.load(urlopen(url, timeout=WAIT_SECONDS))["records"], WAIT_SECONDS)[0]
    body = base64.b64decode(record["value_base64"]) if "value_base64" in record else record["value"].encode()
    yield from_headers(body, {it["name"]: it.get("value") for it in record["headers"]})


def mqtt_client(port: int, cleanup: ExitStack) -> Any:
    """A connection of MQTT 5."""
    client = paho.Client(paho.CallbackAPIVersion.VERSION2, protocol=paho.MQTTv5)
    client.connect(HOST, port)
    client.loop_start()
    cleanup.callback(client.loop_stop)
    cleanup.callback(client.disconnect)
    return client


def write_mqtt(port: int, name: str, message: Message) -> None:
    """With Paho."""
    properties, reasons = Properties(PacketTypes.PUBLISH), queue.Queue[Any]()
    properties.ContentType, properties.CorrelationData = message.content_type, str(message.correlation_id).encode()
    properties.UserProperty = list(message.own.items())
    with ExitStack() as cleanup:
        client = mqtt_client(port, cleanup)
        client.on_publish = lambda _client, _data, _id, reason, _properties: reasons.put(reason)
        client.publish(f"{name}/key", message.body, 1, properties=properties)
        expect("whether the publish has failed", reasons.get(timeout=WAIT_SECONDS).is_failure, False)


def read_mqtt(port: int, name: str) -> Reading:
    """With Paho."""
    events = queue.Queue[Any]()
    with ExitStack() as cleanup:
        client = mqtt_client(port, cleanup)
        client.on_subscribe = client.on_message = lambda _client, _data, event, *_: events.put(event)
        client.subscribe(f"{name}/#", 1)
        events.get(timeout=WAIT_SECONDS)
        yield None
        got = events.get(timeout=WAIT_SECONDS)
        found = vars(got.properties)
        yield Message(got.payload, found.get("ContentType"), found.get("CorrelationData", b"").decode(),
                      own(dict(found.get("UserProperty", ()))))


def write_amqp(port: int, name: str, message: Message) -> None:
    """With pika."""
    with pika.BlockingConnection(pika.ConnectionParameters(HOST, port)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        properties = pika.BasicProperties(message.content_type, correlation_id=message.correlation_id, headers=message.own)
        channel.basic_publish("", name, message.body, properties, mandatory=True)


def read_amqp(port: int, name: str) -> Reading:
    """With pika."""
    yield None
    with pika.BlockingConnection(pika.ConnectionParameters(HOST, port)) as connection:
        _, properties, body = next(connection.channel().consume(name, inactivity_timeout=WAIT_SECONDS))
        yield properties and Message(body, properties.content_type, properties.correlation_id, own(properties.headers))


def write_amqp10(port: int, name: str, message: Message) -> None:
    """With Proton. The body is a data section."""
    with closing(BlockingConnection(f"{HOST}:{port}", timeout=WAIT_SECONDS)) as connection:
        connection.create_sender(f"/queues/{name}").send(proton.Message(
            message.body, inferred=True, content_type=message.content_type, correlation_id=message.correlation_id,
            properties=message.own))


def read_amqp10(port: int, name: str) -> Reading:
    """With Proton."""
    yield None
    with closing(BlockingConnection(f"{HOST}:{port}", timeout=WAIT_SECONDS)) as connection:
        receiver = connection.create_receiver(f"/queues/{name}")
        got = receiver.receive()
        receiver.accept()
        receiver.close()
        yield Message(bytes(got.body), got.content_type, got.correlation_id, own(got.properties))


def stomp_client(port: int, cleanup: ExitStack) -> tuple[Any, queue.Queue[Any]]:
    """A connection of STOMP 1.2, and the frames that it gets."""
    connection, frames = stomp.Connection12([(HOST, port)], auto_decode=False), queue.Queue[Any]()
    listener = stomp.ConnectionListener()
    listener.on_message = listener.on_receipt = listener.on_error = frames.put
    connection.set_listener("pairs", listener)
    connection.connect(wait=True)
    cleanup.callback(connection.disconnect)
    return connection, frames


def write_stomp(port: int, name: str, message: Message) -> None:
    """With stomp.py."""
    with ExitStack() as cleanup:
        connection, frames = stomp_client(port, cleanup)
        connection.send(f"/amq/queue/{name}", message.body, headers=message.headers(), receipt="sent")
        expect("the answer", frames.get(timeout=WAIT_SECONDS).headers, {"receipt-id": "sent"})


def read_stomp(port: int, name: str) -> Reading:
    """With stomp.py."""
    yield None
    with ExitStack() as cleanup:
        connection, frames = stomp_client(port, cleanup)
        connection.subscribe(f"/amq/queue/{name}", "s")
        frame = frames.get(timeout=WAIT_SECONDS)
        yield from_headers(frame.body, frame.headers)


def write_nats(port: int, name: str, message: Message) -> None:
    """With nats-py, on the subject of a stored service."""
    async def write() -> None:
        async with await nats.connect(f"nats://{HOST}:{port}") as client:
            await client.jetstream().publish(f"{name}.key", message.body, WAIT_SECONDS, headers=message.headers())

    asyncio.run(write())


def read_nats(port: int, name: str) -> Reading:
    """With nats-py."""
    with asyncio.Runner() as loop:
        client = loop.run(nats.connect(f"nats://{HOST}:{port}"))
        subscription = loop.run(client.subscribe(f"{name}.>"))
        loop.run(client.flush())
        # nats-py sends its first PING before the lines that wait in its buffer.
        loop.run(client.flush())
        yield None
        got = loop.run(subscription.next_msg(WAIT_SECONDS))
        loop.run(client.close())
        yield from_headers(got.data, {key.lower(): value for key, value in got.headers.items()} | own(got.headers))


class Protocol(NamedTuple):
    """`listener` is the key of its ports."""

    listener: str
    write: Callable[[int, str, Message], None]
    read: Callable[[int, str], Reading]


PROTOCOLS = {
    "kafka": Protocol("kafka", write_kafka, read_kafka),
    "rocketmq": Protocol("rocketmq", write_rocketmq, read_rocketmq),
    "remoting": Protocol("rocketmq.remoting", write_remoting, read_remoting),
    "http": Protocol("http", write_http, read_http),
    "mqtt": Protocol("mqtt", write_mqtt, read_mqtt),
    "amqp": Protocol("amqp", write_amqp, read_amqp),
    "amqp10": Protocol("amqp", write_amqp10, read_amqp10),
    "stomp": Protocol("stomp", write_stomp, read_stomp),
    "nats": Protocol("nats", write_nats, read_nats),
}
