"""A writer and a reader of one protocol, with TLS and a login. They connect again after each error, as an application would.

`python -m packages.helm.clients PROTOCOL HOST FOLDER` runs both until it is killed. It appends each acknowledged body to
`acknowledged`, and each delivered one to `received`. The folder above has `ca.crt` and `login.json`.
"""

import asyncio
import itertools
import json
import queue
import ssl
import sys
import threading
import time
from base64 import b64encode
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from dataclasses import asdict
from importlib import import_module
from pathlib import Path
from typing import Any
from urllib.parse import urlencode
from urllib.request import Request, urlopen

from clients.remoting import bridge

PAUSE_SECONDS = 0.25
WAIT_SECONDS = 10


class Client:
    """`name` is its topic, its queue and its group. Each subclass imports its library only when it runs."""

    def __init__(self, name: str, host: str, folder: Path) -> None:
        self.name = name
        self.host = host
        self.folder = folder
        self.authority = str(folder.parent / "ca.crt")
        self.tls = ssl.create_default_context(cafile=self.authority)
        login = json.loads((folder.parent / "login.json").read_text())
        self.user: str = login["user"]
        self.password: str = login["password"]
        self.signing_key: str = login["key"]
        self.kafka_port: int = login["kafka_port"]

    def bodies(self) -> Iterator[str]:
        """A body counts as acknowledged once the writer asks for the next one."""
        while True:
            body = f"{self.name}-{time.time_ns()}"
            yield body
            self.record("acknowledged", body)
            time.sleep(PAUSE_SECONDS)

    def record(self, file: str, body: str | bytes) -> None:
        with open(self.folder / file, "a", encoding="utf-8") as lines:
            lines.write(f"{body if isinstance(body, str) else body.decode()}\n")

    def write(self, cleanup: ExitStack) -> None:
        raise NotImplementedError

    def read(self, cleanup: ExitStack) -> None:
        raise NotImplementedError


class Kafka(Client):
    """librdkafka, with a group."""

    def settings(self) -> dict[str, str]:
        return {"bootstrap.servers": f"{self.host}:{self.kafka_port}", "security.protocol": "SASL_SSL",
                "ssl.ca.location": self.authority, "sasl.mechanisms": "SCRAM-SHA-512",
                "sasl.username": self.user, "sasl.password": self.password}

    def write(self, cleanup: ExitStack) -> None:
        producer = import_module("confluent_kafka").Producer(self.settings() | {"enable.idempotence": "true"})
        errors = queue.Queue[Any]()
        for body in self.bodies():
            producer.produce(self.name, body, key=body, on_delivery=lambda error, _: errors.put(error))
            producer.flush()
            if error := errors.get():
                raise RuntimeError(error)

    def read(self, cleanup: ExitStack) -> None:
        group = {"group.id": self.name, "auto.offset.reset": "earliest", "enable.auto.offset.store": "false",
                 "session.timeout.ms": "10000"}
        consumer = cleanup.enter_context(closing(import_module("confluent_kafka").Consumer(self.settings() | group)))
        consumer.subscribe([self.name])
        while True:
            if (record := consumer.poll(1)) and not record.error():
                self.record("received", record.value())
                consumer.store_offsets(record)


class Amqp(Client):
    """pika, with confirms."""

    def channel(self, cleanup: ExitStack) -> Any:
        pika = import_module("pika")
        parameters = pika.ConnectionParameters(self.host, 5671, credentials=pika.PlainCredentials(self.user, self.password),
                                               ssl_options=pika.SSLOptions(self.tls, self.host), heartbeat=WAIT_SECONDS)
        return cleanup.enter_context(pika.BlockingConnection(parameters)).channel()

    def write(self, cleanup: ExitStack) -> None:
        channel = self.channel(cleanup)
        channel.confirm_delivery()
        for body in self.bodies():
            channel.basic_publish("", self.name, body, mandatory=True)

    def read(self, cleanup: ExitStack) -> None:
        channel = self.channel(cleanup)
        for method, _, body in channel.consume(self.name):
            self.record("received", body)
            channel.basic_ack(method.delivery_tag)


class Amqp10(Client):
    """Proton."""

    def connection(self, cleanup: ExitStack) -> Any:
        domains = import_module("proton").SSLDomain
        domain = domains(domains.MODE_CLIENT)
        domain.set_trusted_ca_db(self.authority)
        domain.set_peer_authentication(domains.VERIFY_PEER_NAME)
        return cleanup.enter_context(closing(import_module("proton.utils").BlockingConnection(
            f"amqps://{self.host}:5671", timeout=WAIT_SECONDS, ssl_domain=domain, user=self.user, password=self.password,
            allowed_mechs="PLAIN")))

    def write(self, cleanup: ExitStack) -> None:
        sender = self.connection(cleanup).create_sender(f"/queues/{self.name}")
        for body in self.bodies():
            sender.send(import_module("proton").Message(body.encode(), inferred=True))

    def read(self, cleanup: ExitStack) -> None:
        receiver = self.connection(cleanup).create_receiver(f"/queues/{self.name}", credit=20)
        while True:
            # The body is a view, which lasts only as long as its message.
            message = receiver.receive()
            self.record("received", bytes(message.body))
            receiver.accept()


class Stomp(Client):
    """stomp.py, with receipts."""

    def connection(self, cleanup: ExitStack, frames: queue.Queue[Any]) -> Any:
        stomp = import_module("stomp")
        connection = stomp.Connection12([(self.host, 61614)], timeout=WAIT_SECONDS)
        connection.set_ssl([(self.host, 61614)], ca_certs=self.authority)
        listener = stomp.ConnectionListener()
        listener.on_connected = listener.on_message = listener.on_receipt = listener.on_error = frames.put
        connection.set_listener("", listener)
        connection.connect(self.user, self.password)
        cleanup.callback(connection.transport.disconnect_socket)
        self.next_frame(frames, "CONNECTED")
        return connection

    def next_frame(self, frames: queue.Queue[Any], command: str) -> Any:
        frame = frames.get(timeout=WAIT_SECONDS)
        if frame.cmd != command:
            raise RuntimeError(frame)
        return frame

    def write(self, cleanup: ExitStack) -> None:
        frames = queue.Queue[Any]()
        connection = self.connection(cleanup, frames)
        for body in self.bodies():
            connection.send(f"/amq/queue/{self.name}", body, receipt=body)
            self.next_frame(frames, "RECEIPT")

    def read(self, cleanup: ExitStack) -> None:
        frames = queue.Queue[Any]()
        connection = self.connection(cleanup, frames)
        connection.subscribe(f"/amq/queue/{self.name}", "all", ack="client-individual")
        while True:
            frame = self.next_frame(frames, "MESSAGE")
            self.record("received", frame.body)
            connection.ack(frame.headers["ack"])


class Mqtt(Client):
    """Paho, with QoS 1 and a session that lasts. In MQTT 3.1.1, every acknowledgement means success."""

    def client(self, role: str) -> Any:
        paho = import_module("paho.mqtt.client")
        client = paho.Client(paho.CallbackAPIVersion.VERSION2, role, clean_session=False)
        client.tls_set_context(self.tls)
        client.username_pw_set(self.user, self.password)
        client.reconnect_delay_set(1, 2)
        client.connect(self.host, 8883, WAIT_SECONDS)
        return client

    def write(self, cleanup: ExitStack) -> None:
        # The session gets only what is published after its subscription.
        while not (self.folder / "subscribed").exists():
            time.sleep(PAUSE_SECONDS)

        client = self.client("writer")
        client.loop_start()
        cleanup.callback(client.loop_stop)
        cleanup.callback(client.disconnect)
        for body in self.bodies():
            sent = client.publish(f"{self.name}/key", body, 1)
            sent.wait_for_publish(WAIT_SECONDS)
            if not sent.is_published():
                raise TimeoutError(body)

    def read(self, cleanup: ExitStack) -> None:
        client = self.client("reader")
        client.on_connect = lambda *_: client.subscribe(f"{self.name}/#", 1)
        client.on_subscribe = lambda *_: (self.folder / "subscribed").touch()
        client.on_message = lambda _client, _data, message: self.record("received", message.payload)
        client.loop_forever()


class Nats(Client):
    """nats-py, on the subjects of a stored service. A subscriber misses what comes while it is away."""

    def connect(self, cleanup: ExitStack) -> tuple[asyncio.Runner, Any]:
        loop = cleanup.enter_context(asyncio.Runner())
        client = loop.run(import_module("nats").connect(f"tls://{self.host}:4222", tls=self.tls, user=self.user,
                                                        password=self.password, allow_reconnect=False))
        cleanup.callback(lambda: loop.run(client.close()))
        return loop, client

    def write(self, cleanup: ExitStack) -> None:
        loop, client = self.connect(cleanup)
        for body in self.bodies():
            loop.run(client.jetstream().publish(f"{self.name}.key", body.encode(), WAIT_SECONDS))

    def read(self, cleanup: ExitStack) -> None:
        loop, client = self.connect(cleanup)
        subscription = loop.run(client.subscribe(f"{self.name}.>"))
        while True:
            self.record("received", loop.run(subscription.next_msg(WAIT_SECONDS)).data)


class Rocketmq(Client):
    """The gRPC client, with a simple consumer."""

    def start(self, cleanup: ExitStack, kind: str, *arguments: object, **options: object) -> Any:
        rocketmq = import_module("rocketmq")
        # If a route arrives at once, the client opens its stream on the calling thread, which then needs the client's event loop.
        asyncio.set_event_loop(import_module("rocketmq.v5.client.connection").RpcClient(True).get_channel_io_loop())
        settings = rocketmq.ClientConfiguration(f"{self.host}:8081", rocketmq.Credentials(self.user, self.signing_key),
                                                request_timeout=WAIT_SECONDS)
        client = getattr(rocketmq, kind)(settings, *arguments, tls_enable=True, **options)
        client.startup()
        # Its end takes long if its node is gone.
        cleanup.callback(threading.Thread(target=client.shutdown, daemon=True).start)
        return client

    def write(self, cleanup: ExitStack) -> None:
        # A group begins at the end of the topic.
        while not (self.folder / "subscribed").exists():
            time.sleep(PAUSE_SECONDS)

        producer = self.start(cleanup, "Producer", [self.name])
        for body in self.bodies():
            message = import_module("rocketmq").Message()
            message.topic = self.name
            message.body = body.encode()
            producer.send(message)

    def read(self, cleanup: ExitStack) -> None:
        everything = {self.name: import_module("rocketmq").FilterExpression()}
        consumer = self.start(cleanup, "SimpleConsumer", self.name, everything, await_duration=1)
        while True:
            for message in consumer.receive(16, WAIT_SECONDS) or ():
                self.record("received", message.body)
                consumer.ack(message)
            (self.folder / "subscribed").touch()


class Remoting(Client):
    """RocketMQ's classic client for Java, which connects again by itself."""

    def __init__(self, name: str, host: str, folder: Path) -> None:
        super().__init__(name, host, folder)
        self.program = bridge.Bridge("java5", folder)
        self.program.listeners["push"] = self.consume
        self.started: set[str] = set()

    def start(self, kind: str) -> None:
        if kind not in self.started:
            settings = bridge.Settings(kind, kind, f"{self.host}:9876", f"{self.name}-{kind}", self.name, self.user,
                                       self.signing_key, tls=True)
            self.program.call("start", name=kind, settings=asdict(settings))
            self.started.add(kind)

    def consume(self, _step: str, delivery: bridge.Delivery) -> str:
        self.record("received", delivery.body)
        return "done"

    def write(self, cleanup: ExitStack) -> None:
        self.start("producer")
        for body in self.bodies():
            self.program.call("send", name="producer", mode="sync", queue=-1, messages=[bridge.Draft(body).encoded(self.name)])

    def read(self, cleanup: ExitStack) -> None:
        self.start("push")
        threading.Event().wait()


class Http(Client):
    """Python's own client. The reader follows the topic with Server-Sent Events."""

    cursor = ""

    def open(self, path: str, body: bytes | None = None) -> Any:
        login = b64encode(f"{self.user}:{self.password}".encode()).decode()
        request = Request(f"https://{self.host}:9644/api/v1/topics/{self.name}/{path}", body, {"Authorization": f"Basic {login}"})
        return urlopen(request, timeout=WAIT_SECONDS, context=self.tls)

    def write(self, cleanup: ExitStack) -> None:
        for body in self.bodies():
            self.open("record", body.encode()).close()

    def read(self, cleanup: ExitStack) -> None:
        start = {"cursor": self.cursor} if self.cursor else {"from": "start"}
        event_id = self.cursor
        for line in cleanup.enter_context(self.open(f"follow?{urlencode(start)}")):
            field, _, value = line.decode().strip().partition(": ")
            if field == "id":
                event_id = value
            elif field == "data" and "value" in (record := json.loads(value)):
                self.record("received", record["value"])
                self.cursor = event_id


CLIENTS: dict[str, type[Client]] = {
    it.__name__.lower(): it for it in (Kafka, Amqp, Amqp10, Stomp, Mqtt, Nats, Rocketmq, Remoting, Http)
}


def repeat(work: Callable[[ExitStack], None]) -> None:
    for attempt in itertools.count():
        try:
            with ExitStack() as cleanup:
                work(cleanup)
        except Exception as error:  # noqa: BLE001 - each library has errors of its own
            print(time.strftime("%T"), work.__name__, attempt, repr(error), flush=True)
        time.sleep(1)


def main() -> None:
    protocol, host, folder = sys.argv[1:]
    client = CLIENTS[protocol](f"by-{protocol}", host, Path(folder))
    threading.Thread(target=repeat, args=[client.read], daemon=True).start()
    repeat(client.write)


if __name__ == "__main__":
    main()
