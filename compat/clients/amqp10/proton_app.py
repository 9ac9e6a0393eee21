"""Scenarios for Qpid Proton with RabbitMQ's addresses. pika declares the queues and the exchanges."""

import sys
import time
import uuid
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import quote

sys.path.append(str(Path(__file__).resolve().parents[2]))

import pika
from proton import Delivery, Message, ProtonException, Timeout, int32, symbol, timestamp, ubyte, ulong
from proton.handlers import MessagingHandler
from proton.reactor import AtMostOnce
from proton.utils import BlockingConnection, LinkDetached

from harness import scenarios
from harness.lab import expect
from harness.scenarios import PATIENCE_SECONDS, SILENCE_SECONDS, expect_some


class Receiver(MessagingHandler):
    """A receiving link on its own connection. The scenario gives all credit and all outcomes."""

    def __init__(self, connection: Any, address: str, credit: int, options: Any) -> None:
        super().__init__(prefetch=0, auto_accept=False)
        self.connection = connection
        self.arrived: list[tuple[Any, Any]] = []
        # The link loses its handler when this object is collected.
        self.blocking = connection.create_receiver(address, credit=credit, handler=self, options=options)
        self.link = self.blocking.link

    def on_message(self, event: Any) -> None:
        """Keeps a message."""
        self.arrived.append((event.message, event.delivery))

    def wait(self, condition: Callable[[], object], seconds: float = PATIENCE_SECONDS) -> None:
        """Serves the connection until a condition holds or the time is over."""
        with suppress(Timeout):
            self.connection.wait(condition, timeout=seconds)

    def take(self) -> tuple[Any, Any]:
        """The next message and its delivery."""
        self.wait(lambda: self.arrived)
        expect("whether a message came", bool(self.arrived), True)
        return self.arrived.pop(0)

    def only(self, *bodies: str) -> list[Any]:
        """Expects exactly these messages, and returns their deliveries."""
        self.wait(lambda: len(self.arrived) >= len(bodies))
        self.wait(lambda: len(self.arrived) > len(bodies), SILENCE_SECONDS)
        found, self.arrived = self.arrived, []
        expect("messages", [message.body for message, _ in found], list(bodies))
        return [delivery for _, delivery in found]

    def end(self, delivery: Any, outcome: Any) -> None:
        """Settles a delivery, and sends the outcome."""
        delivery.update(outcome)
        delivery.settle()
        self.wait(lambda: False, 0.05)


class Scene(scenarios.Scene):
    """A scene with connections of Proton."""

    @property
    def address(self) -> str:
        """The address of the queue with the scene's name."""
        return f"/queues/{self.name}"

    def connect(self, **options: Any) -> Any:
        """A new connection."""
        def close() -> None:
            with suppress(ProtonException):
                connection.close()

        login = {"user": "guest", "password": "guest", "allowed_mechs": "PLAIN", "allow_insecure_mechs": True}
        connection = BlockingConnection(f"127.0.0.1:{self.port()}", timeout=PATIENCE_SECONDS, **(login | options))
        self.cleanup.callback(close)
        return connection

    def send(self, *messages: Any, address: str = "", outcome: Any = Delivery.ACCEPTED) -> None:
        """Sends messages or texts from a new connection."""
        sender = self.connect().create_sender(address or self.address)
        for it in messages:
            delivery = sender.send(Message(body=it, durable=True) if isinstance(it, str) else it, error_states=[])
            expect("the outcome", delivery.remote_state, outcome)

    def receiver(self, credit: int = 10, address: str = "", options: Any = None) -> Receiver:
        """A receiver on a new connection."""
        return Receiver(self.connect(), address or self.address, credit, options)


ALL: list[Callable[[Scene], None]] = []
scenario = ALL.append


def refused(what: str, action: Callable[[], object], condition: str) -> None:
    """Expects the broker to detach a link."""
    try:
        action()
    except LinkDetached as error:
        expect(what, error.condition, condition)
    else:
        expect(what, "success", condition)


@scenario
def accepted(scene: Scene) -> None:
    """Accepted messages leave the queue, and unsettled ones return when the connection closes."""
    scene.declare()
    scene.send("a", "b", "c")
    receiver = scene.receiver()
    receiver.end(receiver.only("a", "b", "c")[1], Delivery.ACCEPTED)
    receiver.connection.close()
    scene.receiver().only("a", "c")


@scenario
def released(scene: Scene) -> None:
    """A released message keeps its place, and is no longer marked as first acquired."""
    scene.declare()
    scene.send("a", "b")
    receiver = scene.receiver(1)
    message, delivery = receiver.take()
    expect("first-acquirer and delivery-count", (message.first_acquirer, message.delivery_count), (True, 0))
    receiver.end(delivery, Delivery.RELEASED)
    time.sleep(SILENCE_SECONDS)
    message, _ = scene.receiver().take()
    expect("the body", message.body, "a")
    expect("first-acquirer and delivery-count", (message.first_acquirer, message.delivery_count), (False, 0))


@scenario
def modified(scene: Scene) -> None:
    """The outcome modified raises the delivery count of a quorum queue if the delivery has failed."""
    scene.declare(arguments={"x-queue-type": "quorum"})
    scene.send("a")
    receiver = scene.receiver()
    for has_failed, count in ((True, 0), (False, 1), (True, 1), (True, 2)):
        message, delivery = receiver.take()
        expect("delivery-count", message.delivery_count, count)
        delivery.local.failed = has_failed
        receiver.end(delivery, Delivery.MODIFIED)


@scenario
def undeliverable(scene: Scene) -> None:
    """The outcome modified with undeliverable-here makes a dead letter."""
    scene.declare(arguments=scene.dead_letters())
    scene.send("a")
    receiver = scene.receiver()
    _, delivery = receiver.take()
    delivery.local.undeliverable = True
    receiver.end(delivery, Delivery.MODIFIED)
    scene.receiver(address=f"{scene.address}-dead").only("a")
    receiver.only()


@scenario
def rejected(scene: Scene) -> None:
    """A rejected message becomes a dead letter."""
    scene.declare(arguments=scene.dead_letters())
    scene.send("a")
    receiver = scene.receiver()
    receiver.end(receiver.take()[1], Delivery.REJECTED)
    message, _ = scene.receiver(address=f"{scene.address}-dead").take()
    expect("the body", message.body, "a")
    wanted = {"x-first-death-reason": "rejected", "x-first-death-queue": scene.name}
    expect_some("the annotations", message.annotations or {}, wanted)
    receiver.only()


@scenario
def credit(scene: Scene) -> None:
    """Credit limits deliveries, whether or not they are settled."""
    scene.declare()
    scene.send(*"abcde")
    receiver = scene.receiver(0)
    receiver.only()
    receiver.link.flow(2)
    receiver.end(receiver.only("a", "b")[0], Delivery.ACCEPTED)
    receiver.only()
    receiver.link.flow(1)
    receiver.only("c")
    scene.receiver().only("d", "e")


@scenario
def drain(scene: Scene) -> None:
    """A drain delivers what is there and uses up the credit, also on an empty queue."""
    scene.declare()
    receiver = scene.receiver(0)
    for bodies in ("", "ab", "c"):
        scene.send(*bodies)
        receiver.only()
        receiver.link.drain(5)
        receiver.wait(lambda: not receiver.link.draining())
        expect("the credit after a drain", receiver.link.credit, 0)
        receiver.only(*bodies)


@scenario
def presettled(scene: Scene) -> None:
    """Pre-settled sends and deliveries."""
    scene.declare()
    connection = scene.connect()
    sender = connection.create_sender(scene.address, options=AtMostOnce())
    for body in "ab":
        sender.send(Message(body=body))
    sender.close()
    receiver = scene.receiver(options=AtMostOnce())
    expect("whether the deliveries are settled", [it.settled for it in receiver.only("a", "b")], [True, True])
    receiver.connection.close()
    scene.receiver().only()


@scenario
def exchange(scene: Scene) -> None:
    """An exchange routes by the key in the address; an unroutable message is released."""
    scene.channel.exchange_declare(scene.name, "topic")
    scene.channel.queue_bind(scene.declare(), scene.name, "a.*")
    scene.send("routed", address=f"/exchanges/{scene.name}/a.b")
    scene.send("unroutable", address=f"/exchanges/{scene.name}/b.b", outcome=Delivery.RELEASED)
    scene.channel.queue_bind(scene.name, scene.name, "")
    scene.send("without a key", address=f"/exchanges/{scene.name}")
    receiver = scene.receiver()
    expect_some("the annotations", receiver.take()[0].annotations or {}, {"x-exchange": scene.name, "x-routing-key": "a.b"})
    receiver.only("without a key")


@scenario
def percent_encoding(scene: Scene) -> None:
    """Names in addresses are percent-encoded."""
    address = f"/queues/{quote(scene.declare('/ü %'), safe='')}"
    scene.send("a", address=address)
    scene.receiver(address=address).only("a")


@scenario
def missing_address(scene: Scene) -> None:
    """A link to a missing queue or exchange is refused, and the connection goes on."""
    connection = scene.connect()
    refused("a receiver of a missing queue", lambda: connection.create_receiver(scene.address), "amqp:not-found")
    refused("a sender to a missing queue", lambda: connection.create_sender(scene.address), "amqp:not-found")
    refused("a sender to a missing exchange", lambda: connection.create_sender(f"/exchanges/{scene.name}/k"), "amqp:not-found")
    scene.declare()
    connection.create_sender(scene.address, name="again").send(Message(body="a"))
    scene.receiver().only("a")


@scenario
def deleted_queue(scene: Scene) -> None:
    """Deleting a queue detaches its receivers."""
    scene.declare()
    receiver = scene.receiver()
    receiver.only()
    scene.channel.queue_delete(scene.name)
    receiver.wait(lambda: receiver.link.remote_condition)
    expect("the error", receiver.link.remote_condition and receiver.link.remote_condition.name, "amqp:resource-deleted")


@scenario
def full_queue(scene: Scene) -> None:
    """A full queue with reject-publish rejects a send."""
    scene.declare(arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
    scene.send("a")
    scene.send("b", outcome=Delivery.REJECTED)
    scene.receiver().only("a")


@scenario
def anonymous_target(scene: Scene) -> None:
    """Without a target, each message's `to` routes it."""
    scene.channel.queue_bind(scene.declare(), "amq.direct", scene.name)
    connection = scene.connect()
    expect("whether ANONYMOUS-RELAY is offered", "ANONYMOUS-RELAY" in list(connection.conn.remote_offered_capabilities or []), True)
    sender = connection.create_sender(None)
    sender.send(Message(body="a", address=scene.address))
    sender.send(Message(body="b", address=f"/exchanges/amq.direct/{scene.name}"))
    delivery = sender.send(Message(body="c", address=f"/exchanges/amq.direct/{scene.name}-other"), error_states=[])
    expect("the outcome of an unroutable message", delivery.remote_state, Delivery.RELEASED)
    scene.receiver().only("a", "b")


@scenario
def sections(scene: Scene) -> None:
    """Properties, annotations and bodies of many types arrive unchanged."""
    scene.declare()
    values = {"text": "ü", "int": int32(-5), "long": 1 << 40, "byte": ubyte(200), "flag": True, "real": 1.5,
              "time": timestamp(1000), "id": uuid.UUID(int=7), "bytes": b"\0\xff", "symbol": symbol("s"), "nothing": None}
    fields = {"id": uuid.UUID(int=1), "correlation_id": ulong(9), "subject": "s", "reply_to": "/queues/r", "content_type": "a/b",
              "content_encoding": "c", "creation_time": 1000.0, "group_id": "g", "group_sequence": 3, "reply_to_group_id": "h",
              "durable": True, "priority": 7, "ttl": 600.0, "user_id": b"guest"}
    receiver = scene.receiver()
    for body, is_inferred in (("ü", False), (b"\0\xff", True), (b"\0\xff", False), ([1, "a"], True), ({"k": [1, None]}, False)):
        sent = Message(body=body, inferred=is_inferred, properties=values, annotations={symbol("x-opt-mine"): "kept"}, **fields)
        scene.send(sent)
        found, _ = receiver.take()
        expect("the body and whether its section is inferred", (found.body, found.inferred), (body, is_inferred))
        expect("the application properties", found.properties, values)
        expect("the annotation", (found.annotations or {}).get("x-opt-mine"), "kept")
        for name in fields:
            expect(name, getattr(found, name), getattr(sent, name))


@scenario
def small_frames(scene: Scene) -> None:
    """A message of 1 MB reaches a client with frames of 4,096 bytes."""
    scene.declare()
    body = bytes(range(256)) * 4000
    scene.send(Message(body=body, inferred=True))
    found, _ = Receiver(scene.connect(max_frame_size=4096), scene.address, 1, None).take()
    expect("whether the body is the same", found.body == body, True)


@scenario
def idle(scene: Scene) -> None:
    """The broker sends empty frames to a client with an idle timeout."""
    scene.declare()
    receiver = Receiver(scene.connect(heartbeat=2), scene.address, 1, None)
    receiver.wait(lambda: False, 4)
    scene.send("a")
    receiver.only("a")


@scenario
def anonymous_login(scene: Scene) -> None:
    """SASL ANONYMOUS."""
    scene.declare()
    scene.connect(user=None, password=None, allowed_mechs="ANONYMOUS").create_sender(scene.address).send(Message(body="a"))


@scenario
def to_pika(scene: Scene) -> None:
    """pika reads what Proton sends."""
    scene.declare()
    scene.send(Message(body=b"\0body", inferred=True, id="i", correlation_id="c", content_type="a/b", content_encoding="e",
                       durable=True, priority=7, ttl=600, creation_time=1000, properties={"text": "ü", "number": 5, "flag": True}))
    _, found, body = scene.get()
    expect("the body", body, b"\0body")
    wanted = {"message_id": "i", "correlation_id": "c", "content_type": "a/b", "content_encoding": "e", "delivery_mode": 2,
              "priority": 7, "expiration": "600000", "timestamp": 1000}
    expect_some("the properties", vars(found), wanted)
    for key, value in (("text", "ü"), ("number", 5), ("flag", True)):
        expect(f"the header {key}", (found.headers or {}).get(key), value)


@scenario
def from_pika(scene: Scene) -> None:
    """Proton reads what pika sends."""
    headers = {"text": "ü", "number": 5, "flag": True}
    properties = pika.BasicProperties(message_id="i", correlation_id="c", content_type="a/b", content_encoding="e", delivery_mode=2,
                                      priority=7, expiration="600000", timestamp=1000, reply_to="r", headers=headers)
    scene.channel.basic_publish("", scene.declare(), b"\0body", properties)
    found, _ = scene.receiver().take()
    wanted = {"body": b"\0body", "inferred": True, "id": "i", "correlation_id": "c", "content_type": "a/b", "content_encoding": "e",
              "durable": True, "priority": 7, "ttl": 600, "creation_time": 1000, "reply_to": "/queues/r", "properties": headers}
    for name, value in wanted.items():
        expect(name, getattr(found, name), value)


if __name__ == "__main__":
    scenarios.play({it.__name__: (it, Scene) for it in ALL})
