"""The clients of MQTT, AMQP and actors that work during an upgrade, and what has to be true of them at its end.

Each client has one connection, and takes it to the next node when it fails. Messages come at least once, and the calls of an
actor count exactly once.
"""

import asyncio
import itertools
import subprocess
import time
from base64 import b64decode, b64encode
from contextlib import suppress
from typing import Any

import nats
import paho.mqtt.client as paho
import pika

from faults.upgrade.checks import Finding
from faults.upgrade.load import Client
from faults.upgrade.nodes import STUCK_SECONDS, Stuck, UpgradableCluster

HOST = "127.0.0.1"
PAUSE_SECONDS = 0.05
# A node that does not answer in this time is left for the next one.
ANSWER_SECONDS = 10
QUEUE = "jobs"
ACTORS = 6
# What a client raises when its node goes away, or cannot serve it for the moment.
PASSING = (OSError, pika.exceptions.AMQPError, nats.errors.Error)


class Roamer(Client):
    """Connects, and then repeats `work`."""

    def __init__(self, name: str, ports: list[int]) -> None:
        super().__init__(name, "")
        self.ports = itertools.cycle(ports)
        self.line: Any = None
        # The bodies that were acknowledged to a writer, or that a reader got.
        self.bodies: set[bytes] = set()
        self.numbers = itertools.count()

    def step(self) -> None:
        try:
            if self.line is None:
                self.connect(next(self.ports))
            self.work()
        except PASSING as error:
            self.last_failure = f" (its last failure: {error!r})"
            self.end()
            time.sleep(4 * PAUSE_SECONDS)

    def end(self) -> None:
        if self.line is not None:
            with suppress(*PASSING):
                self.close()
        self.line = None

    def note(self, body: bytes) -> None:
        """Notes a message."""
        self.bodies.add(body)
        self.progress = len(self.bodies)

    def connect(self, port: int) -> None:
        """Sets `line`."""
        raise NotImplementedError

    def work(self) -> None:
        """Sends a message, or takes some."""
        raise NotImplementedError

    def close(self) -> None:
        """Closes `line`."""
        raise NotImplementedError


class Device(Roamer):
    """An MQTT client with a lasting session."""

    def connect(self, port: int) -> None:
        self.line = paho.Client(paho.CallbackAPIVersion.VERSION2, self.name.replace(" ", "-"), clean_session=False)
        self.line.on_message = lambda _client, _data, message: self.note(message.payload)
        self.line.connect(HOST, port, keepalive=ANSWER_SECONDS)
        self.until(self.line.is_connected)

    def turn(self) -> None:
        """Lets the client read and write."""
        if code := self.line.loop(PAUSE_SECONDS):
            raise ConnectionError(paho.error_string(code))

    def until(self, is_done: Any) -> None:
        """Waits for an answer."""
        end = time.monotonic() + ANSWER_SECONDS
        while not is_done():
            if time.monotonic() > end:
                raise TimeoutError("no answer")
            self.turn()

    def close(self) -> None:
        self.line.disconnect()


class Publisher(Device):
    """Publishes with QoS 1."""

    def work(self) -> None:
        number, acknowledged = next(self.numbers), []
        self.line.on_publish = lambda *_: acknowledged.append(True)
        self.line.publish(f"plant/{number % 5}", b"%d" % number, 1)
        self.until(lambda: acknowledged)
        self.note(b"%d" % number)
        time.sleep(PAUSE_SECONDS)


class Subscriber(Device):
    """Subscribes once. From then on, its session has to last."""

    is_subscribed = False

    def work(self) -> None:
        if not self.is_subscribed:
            codes: list[Any] = []
            self.line.on_subscribe = lambda _client, _data, _id, granted, _properties: codes.extend(granted)
            self.line.subscribe("plant/#", 1)
            self.until(lambda: codes)
            self.is_subscribed = not codes[0].is_failure
        self.turn()


class Rabbit(Roamer):
    """An AMQP client with a channel."""

    def connect(self, port: int) -> None:
        self.line = pika.BlockingConnection(pika.ConnectionParameters(HOST, port, heartbeat=ANSWER_SECONDS))
        self.channel = self.line.channel()
        self.prepare()

    def prepare(self) -> None:
        """Prepares the channel."""
        raise NotImplementedError

    def close(self) -> None:
        self.line.close()


class Sender(Rabbit):
    """Publishes through an exchange, with confirms. It declares once, so the binding has to last."""

    def prepare(self) -> None:
        if not self.bodies:
            self.channel.exchange_declare("work", "topic", durable=True)
            self.channel.queue_declare(QUEUE, durable=True)
            self.channel.queue_bind(QUEUE, "work", "job.*")
        self.channel.confirm_delivery()

    def work(self) -> None:
        body = b"%d" % next(self.numbers)
        self.channel.basic_publish("work", "job.new", body, pika.BasicProperties(delivery_mode=2))
        self.note(body)
        self.line.sleep(PAUSE_SECONDS)


class Taker(Rabbit):
    """Consumes the queue, and acknowledges each message."""

    def prepare(self) -> None:
        def take(channel: Any, method: Any, _properties: Any, body: bytes) -> None:
            self.note(body)
            channel.basic_ack(method.delivery_tag)

        self.channel.basic_qos(prefetch_count=20)
        self.channel.basic_consume(QUEUE, take)

    def work(self) -> None:
        self.line.process_data_events(PAUSE_SECONDS)
        if not self.channel.consumer_tags:
            raise ConnectionError("the node has cancelled the consumer")


class Service(Roamer):
    """A NATS client. Its loop runs only during its calls."""

    def begin(self) -> None:
        self.wait = asyncio.new_event_loop().run_until_complete

    def connect(self, port: int) -> None:
        async def ignore(_: Exception) -> None:
            """The next call notices a lost connection."""

        self.line = self.wait(nats.connect(f"nats://{HOST}:{port}", allow_reconnect=False, max_reconnect_attempts=1,
                                           reconnect_time_wait=0, error_cb=ignore))

    def close(self) -> None:
        self.wait(self.line.close())


class Worker(Service):
    """Runs durable actors that count their calls."""

    def connect(self, port: int) -> None:
        async def count(call: Any) -> None:
            state = b"%d" % (int(b64decode(call.headers.get("Walser-State", "MA=="))) + 1)
            await self.line.publish(call.reply, state, headers={"Walser-Set-State": b64encode(state).decode()})
            self.progress += 1

        super().connect(port)
        self.wait(self.line.subscribe("counter.*", "workers", count))

    def work(self) -> None:
        self.wait(asyncio.sleep(PAUSE_SECONDS))
        if not self.line.is_connected:
            raise ConnectionError("the connection has ended")


class Caller(Service):
    """Calls the actors in turn, and repeats each call with its id until it has an answer."""

    def __init__(self, name: str, ports: list[int]) -> None:
        super().__init__(name, ports)
        self.wrong: list[str] = []

    def work(self) -> None:
        earlier, actor = divmod(self.progress, ACTORS)
        headers = {"Nats-Msg-Id": str(self.progress)}
        reply = self.wait(self.line.request(f"counter.{actor}", b"", ANSWER_SECONDS, headers=headers))
        if reply.data != b"%d" % (earlier + 1):
            self.wrong.append(f"call {earlier + 1} of actor {actor} got {reply.data!r} {reply.headers or ''}")
        self.progress += 1
        time.sleep(PAUSE_SECONDS)


class Protocols:
    """All these clients."""

    def __init__(self, cluster: UpgradableCluster) -> None:
        def ports(protocol: str, first: int) -> list[int]:
            found = [node.ports[protocol] for node in cluster.nodes]
            return found[first:] + found[:first]

        self.cluster = cluster
        self.subscriber = Subscriber("MQTT subscriber", ports("mqtt", 1))
        self.caller = Caller("caller of actors", ports("nats", 2))
        self.pairs: dict[str, tuple[Roamer, Roamer]] = {
            "mqtt": (Publisher("MQTT publisher", ports("mqtt", 0)), self.subscriber),
            "amqp": (Sender("AMQP publisher", ports("amqp", 1)), Taker("AMQP consumer", ports("amqp", 2))),
        }
        self.writers: list[Client] = [self.caller, *(writer for writer, _ in self.pairs.values())]
        self.readers: list[Client] = [Worker("worker of actors", ports("nats", 0)), *(reader for _, reader in self.pairs.values())]

    def start(self) -> None:
        """Declares the actors, and starts the clients."""
        node = self.cluster.nodes[0]
        declare = [str(node.binary), "service", "declare", "counter.*", "--keyed", "--durable", "-b", node.bootstrap]
        done = subprocess.run(declare, capture_output=True, text=True, timeout=STUCK_SECONDS, check=False)
        if done.returncode:
            raise Stuck(f"the actors cannot be declared: {done.stderr}")
        for client in self.readers:
            client.start()
        self.cluster.wait(lambda: "" if self.subscriber.is_subscribed else "the MQTT subscriber cannot subscribe")
        for client in self.writers:
            client.start()

    def _unread(self) -> dict[str, set[bytes]]:
        return {kind: left for kind, (writer, reader) in self.pairs.items() if (left := writer.bodies - reader.bodies)}

    def wait_for_readers(self) -> None:
        """Gives the readers time, after the writers have stopped. What they lack then is a finding."""
        with suppress(Stuck):
            self.cluster.wait(lambda: ", ".join(self._unread()))

    def findings(self) -> list[Finding]:
        """The broken promises. All clients have stopped."""
        found = [Finding(kind, f"{len(left)} acknowledged messages were never delivered, such as {min(left)!r}")
                 for kind, left in self._unread().items()]
        wrong = self.caller.wrong
        return found + ([Finding("actor", f"{len(wrong)} answers are wrong; {wrong[0]}")] if wrong else [])

    def summary(self) -> str:
        """What was checked."""
        counts = ", ".join(f"{writer.progress} {kind.upper()} messages" for kind, (writer, _) in self.pairs.items())
        return f"{counts} and {self.caller.progress} calls of actors acknowledged"
