"""A visit with the client of each protocol: it logs in, uses a right, and lets the check look while it is connected."""

import asyncio
import http.client
import json
import logging
import ssl
import threading
from base64 import b64encode
from collections.abc import Callable
from contextlib import closing
from typing import Any, NamedTuple

import confluent_kafka
import nats
import pika
import rocketmq
import stomp
from rocketmq.v5.client.connection import RpcClient

from clients.remoting import frames
from harness.lab import PASSWORD, expect
from peers.from_mosquitto.clients import V5, Device

HOST, TOPIC = "127.0.0.1", "visits"
# Clients log the refusals that the checks ask for.
logging.getLogger().addHandler(logging.NullHandler())


class Visit(NamedTuple):
    """`key` is the secret of RocketMQ, and `ca` is empty without TLS. A client gives up after `seconds`."""

    port: int
    user: str
    key: str
    ca: str
    seconds: int
    look: Callable[[], None]

    @property
    def tls(self) -> ssl.SSLContext | None:
        """It checks the node's certificate."""
        return ssl.create_default_context(cafile=self.ca) if self.ca else None


def by_kafka(it: Visit) -> None:
    """librdkafka."""
    errors: list[Any] = []
    producer = confluent_kafka.Producer({
        "bootstrap.servers": f"{HOST}:{it.port}", "sasl.mechanism": "SCRAM-SHA-512", "sasl.username": it.user, "sasl.password": PASSWORD,
        "log_level": 0} | ({"security.protocol": "SASL_SSL", "ssl.ca.location": it.ca} if it.ca else {"security.protocol": "SASL_PLAINTEXT"}))
    producer.produce(TOPIC, b"x", on_delivery=lambda error, _: errors.append(error))
    producer.flush(it.seconds)
    producer.purge()
    expect("the errors", errors, [None])
    it.look()


def by_mqtt(it: Visit) -> None:
    """Paho."""
    device = Device(it.port, it.user, it.user, version=V5, tls=it.tls)
    try:
        expect("whether it gets in", device.is_in, True)
        device.send(TOPIC)
        it.look()
    finally:
        device.leave()


def by_amqp(it: Visit) -> None:
    """pika."""
    with pika.BlockingConnection(pika.ConnectionParameters(HOST, it.port, credentials=pika.PlainCredentials(it.user, PASSWORD),
                                                           ssl_options=it.tls and pika.SSLOptions(it.tls, HOST),
                                                           stack_timeout=it.seconds)) as connection:
        connection.channel().queue_declare(it.user, durable=True)
        it.look()


def by_stomp(it: Visit) -> None:
    """stomp.py."""
    connection, listener, done = stomp.Connection12([(HOST, it.port)], reconnect_attempts_max=1), stomp.ConnectionListener(), threading.Event()
    listener.on_receipt = lambda _: done.set()
    connection.set_listener("visit", listener)
    if it.ca:
        connection.set_ssl([(HOST, it.port)], ca_certs=it.ca)
    try:
        connection.connect(it.user, PASSWORD)
        connection.send(f"/queue/{it.user}", "x", receipt="sent")
        expect("a receipt", done.wait(it.seconds), True)
        it.look()
    finally:
        connection.transport.disconnect_socket()


def by_nats(it: Visit) -> None:
    """nats-py."""
    async def ignore(_: Exception) -> None:
        pass

    async def visit() -> None:
        client = await nats.connect(f"nats://{HOST}:{it.port}", user=it.user, password=PASSWORD, tls=it.tls, allow_reconnect=False,
                                    error_cb=ignore)
        subscription = await client.subscribe(TOPIC)
        await client.publish(TOPIC, b"x")
        await subscription.next_msg(it.seconds)
        it.look()
        await client.close()

    asyncio.run(asyncio.wait_for(visit(), it.seconds))


def _ask(it: Visit, method: str, path: str, body: object) -> None:
    connection = (http.client.HTTPSConnection(HOST, it.port, timeout=it.seconds, context=it.tls) if it.ca
                  else http.client.HTTPConnection(HOST, it.port, timeout=it.seconds))
    with closing(connection):
        login = b64encode(f"{it.user}:{PASSWORD}".encode()).decode()
        connection.request(method, path, json.dumps(body), {"authorization": f"Basic {login}", "content-type": "application/json"})
        answer = connection.getresponse()
        expect(f"whether {answer.read()!r} is a success", answer.status < 300, True)
        it.look()


def by_http(it: Visit) -> None:
    """http.client."""
    _ask(it, "POST", f"/api/v1/topics/{TOPIC}/records", {"records": [{"value": "x"}]})


def by_management(it: Visit) -> None:
    """The same, at RabbitMQ's management API."""
    _ask(it, "PUT", f"/api/queues/%2F/{it.user}", {"durable": True})


def by_rocketmq(it: Visit) -> None:
    """RocketMQ's client for Python, which has no setting for a private authority."""
    asyncio.set_event_loop(RpcClient().get_channel_io_loop())
    settings = rocketmq.ClientConfiguration(f"{HOST}:{it.port}", rocketmq.Credentials(it.user, it.key), request_timeout=it.seconds)
    producer, message = rocketmq.Producer(settings, [TOPIC]), rocketmq.Message()
    message.topic, message.body = TOPIC, b"x"
    producer.startup()
    try:
        producer.send(message)
        it.look()
    finally:
        producer.shutdown()


def by_remoting(it: Visit) -> None:
    """The frames of RocketMQ's classic clients."""
    line = frames.connect(f"{HOST}:{it.port}")
    line.settimeout(it.seconds)
    with it.tls.wrap_socket(line, server_hostname=HOST) if it.tls else line as connection:
        connection.sendall(frames.request(frames.SEND, frames.send_fields(TOPIC), b"x", (it.user, it.key)))
        expect("the answer", frames.read(connection)[:2], (frames.OK, ""))
        it.look()


# By the name of the listener.
ALL = {"kafka": by_kafka, "mqtt": by_mqtt, "amqp": by_amqp, "stomp": by_stomp, "nats": by_nats, "http": by_http,
       "amqp.management": by_management, "rocketmq": by_rocketmq, "rocketmq.remoting": by_remoting}
