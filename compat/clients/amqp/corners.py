"""Features that meet: dead letters and limits, transactions and refusals, partitions and idle links."""

import json
import time
from contextlib import closing, suppress
from tempfile import NamedTemporaryFile
from typing import Any

import bare
import pika
from pika.exceptions import NackError
from proton import Message, ProtonException, Timeout, symbol
from proton.handlers import MessagingHandler, TransactionHandler
from proton.reactor import Container, DurableSubscription, Selector
from proton.utils import BlockingConnection
from scene import Scene, becomes, closes
from steps import take

from harness.lab import Lab, expect

CONSUMER_TIMEOUT_SECONDS = 3


def url(lab: Lab) -> str:
    """Where an AMQP 1.0 client connects."""
    return f"amqp://127.0.0.1:{lab.ports['amqp'][-1]}"


def full_target(_: Lab, scene: Scene) -> None:
    """A dead letter waits until its target has room."""
    target = scene.queue("dead", max_length=1, overflow="reject-publish")
    scene.send(scene.queue(message_ttl=0, dead_letter_exchange="", dead_letter_routing_key=target), "a b c")
    found = {scene.get(scene.admin, target, auto_ack=True).body for _ in range(3)}
    expect("the dead letters", found, {b"a", b"b", b"c"})


def missing_target(lab: Lab, scene: Scene) -> None:
    """With `at-least-once`, a dead letter waits until its target is declared, and is counted meanwhile."""
    queue = scene.filled("a b", message_ttl=0, dead_letter_exchange="", dead_letter_routing_key=scene.name("dead"),
                         dead_letter_strategy="at-least-once")
    becomes("the waiting letters", lambda: [it["unacknowledged"] for it in lab.walser("amqp", "queues") if it["name"] == queue], [2])
    scene.holds(scene.queue("dead"), "a b")


def own_timeout(_: Lab, scene: Scene) -> None:
    """`x-consumer-timeout` replaces the broker's setting."""
    consumer = scene.consumer(scene.filled("a", consumer_timeout=3_600_000))
    [message] = consumer.gets("a")
    time.sleep(CONSUMER_TIMEOUT_SECONDS + 2)
    consumer.channel.basic_ack(message.tag)
    consumer.channel.close()
    scene.holds(scene.name(), "")


def imported_type(lab: Lab, scene: Scene) -> None:
    """As in RabbitMQ, the import takes the type of a queue only from its arguments."""
    with NamedTemporaryFile("w") as file:
        json.dump({"queues": [{"name": scene.name(), "type": "quorum"}]}, file)
        file.flush()
        lab.walser("amqp", "import", file.name)
    scene.queue()


def small_target(lab: Lab, scene: Scene) -> None:
    """A dead letter that is too large for its target holds up no other, and waits until the target takes it."""
    lab.walser("topic", "create", scene.name("dead"), "--partitions=1", "--config=max.message.bytes=10000")
    queue = scene.filled(f"a {'x' * 20_000} c", dead_letter_exchange="", dead_letter_routing_key=scene.queue("dead"))
    channel = scene.channel()
    for _ in range(3):
        scene.get(channel, queue)
    channel.basic_nack(0, multiple=True, requeue=False)
    scene.holds(scene.name("dead"), "a c")
    lab.walser("topic", "alter", scene.name("dead"), "--config=max.message.bytes=30000")
    scene.holds(scene.name("dead"), "x" * 20_000)


def replaced_target(_: Lab, scene: Scene) -> None:
    """A dead letter that waits for a full queue goes to the one that is bound in its place."""
    exchange, full = scene.exchange("fanout"), scene.queue("full", max_length=0, overflow="reject-publish")
    scene.admin.queue_bind(full, exchange)
    scene.filled("a", message_ttl=0, dead_letter_exchange=exchange)
    time.sleep(1)
    other = scene.bound(exchange, suffix="other")
    scene.admin.queue_unbind(full, exchange)
    scene.holds(other, "a")


def cancelled_group(_: Lab, scene: Scene) -> None:
    """A consumer that is cancelled lets its groups go, although it holds a message."""
    first = scene.consumer(scene.queue(consumer_timeout=3_600_000))
    scene.send(scene.name(), "a", headers={"JMSXGroupID": "g"})
    first.gets("a")
    first.channel.basic_cancel(first.tag)
    scene.send(scene.name(), "b", headers={"JMSXGroupID": "g"})
    scene.consumer(scene.name()).gets("b")


def refused_in_transaction(lab: Lab, scene: Scene) -> None:
    """An AMQP 1.0 transaction with a refused message does not commit."""
    queue, outcomes = scene.queue(), []

    class Client(MessagingHandler, TransactionHandler):
        def on_start(self, event: Any) -> None:
            self.connection = event.container.connect(url(lab), reconnect=False)
            self.sender = event.container.create_sender(self.connection, None)
            event.container.declare_transaction(self.connection, handler=self)

        def on_transaction_declared(self, event: Any) -> None:
            for address in (f"/queues/{queue}", "/exchanges/missing/k"):
                event.transaction.send(self.sender, Message(address=address, body="a"))
            event.transaction.commit()

        def on_transaction_committed(self, _: Any) -> None:
            outcomes.append("committed")
            self.connection.close()

        def on_transaction_commit_failed(self, _: Any) -> None:
            outcomes.append("failed")
            self.connection.close()

    Container(Client()).run()
    expect("the outcome", outcomes, ["failed"])
    scene.holds(queue, "")


def idle_link(lab: Lab, scene: Scene) -> None:
    """A link with one credit does not keep a message of each partition from the other consumers."""
    lab.walser("topic", "create", scene.name(), "--partitions=8")
    queue = scene.queue()
    for partition in range(8):
        lab.walser("topic", "produce", queue, f"--partition={partition}", stdin="m\n")
    with closing(BlockingConnection(url(lab))) as connection:
        receiver = connection.create_receiver(f"/queues/{queue}", credit=0)
        receiver.receive(10)
        receiver.accept()
        with suppress(Timeout):
            connection.wait(lambda: False, timeout=0.3)
        for _ in range(7):
            scene.get(scene.admin, queue, auto_ack=True)


def deaf_consumer(lab: Lab, scene: Scene) -> None:
    """The consumer timeout also ends a client that does not read its socket."""
    queue = scene.filled(" ".join(["x" * 100_000] * 200))
    with bare.dial(lab.ports["stomp"][-1]) as connection:
        connection.sendall(f"CONNECT\naccept-version:1.2\nhost:/\n\n\0SUBSCRIBE\nid:1\ndestination:/queue/{queue}\nack:client\n\n\0".encode())
        time.sleep(1)
        scene.has(queue, 200)


def lasting_subscription(lab: Lab, scene: Scene) -> None:
    """A durable subscription keeps its messages when an operator adds a binding, and when a change is refused."""
    def subscribe(selector: str) -> None:
        container = Container()
        container.container_id = "app"
        with closing(BlockingConnection(url(lab), container=container)) as connection:
            connection.create_receiver("/exchanges/amq.topic/a", credit=0, name="s", options=[DurableSubscription(), Selector(selector)])

    queue = "jms.durable.app.s"
    subscribe("1 = 1")
    scene.admin.queue_bind(queue, "amq.topic", "b")
    scene.send("a", "kept", "amq.topic")
    subscribe("1 = 1")
    with suppress(ProtonException):
        subscribe(f"a <> '{'x' * 1100}'")
    scene.holds(queue, "kept")


def delayed_neighbour(lab: Lab, scene: Scene) -> None:
    """A delayed message changes nothing for the messages that are sent with it."""
    lab.walser("topic", "create", scene.name(), "--partitions=1")
    with closing(BlockingConnection(url(lab))) as connection:
        late, plain = (connection.create_sender(f"/queues/{scene.queue(it)}").link for it in ("late", "q"))
        due = {symbol("x-opt-delivery-time"): int(time.time() + 60) * 1000}
        sent = [late.send(Message(body="late", annotations=due)), plain.send(Message(body="now"))]
        connection.wait(lambda: all(it.settled for it in sent), timeout=10)
    scene.holds(scene.name(), "now")
    expect("the message that is not due", scene.admin.basic_get(scene.name("late"))[0], None)


def long_copy_key(_: Lab, scene: Scene) -> None:
    """A key in `CC` has the length limit of a routing key."""
    with closes("channel", 406):
        scene.send("k", "a", "amq.topic", headers={"CC": ["a." * 20_000]})


def own_deaths(_: Lab, scene: Scene) -> None:
    """The `x-death` of a message that a client publishes anew makes no cycle, and a real cycle still ends."""
    def leading_to(target: str, suffix: str) -> str:
        return scene.queue(suffix, message_ttl=20, dead_letter_exchange="", dead_letter_routing_key=target)

    first = leading_to(leading_to(scene.queue(), "second"), "first")
    headers: dict[str, Any] = {}
    for _count in range(3):
        scene.send(first, "job", headers=headers)
        headers = scene.get(scene.admin, scene.name(), auto_ack=True).headers
    scene.send(leading_to(leading_to(scene.name("ping"), "pong"), "ping"), "ball")
    time.sleep(1)
    consumers = [scene.consumer(scene.name(it)) for it in ("ping", "pong")]
    for consumer in consumers:
        consumer.is_quiet()


def unread_replies(_: Lab, scene: Scene) -> None:
    """Each direct reply that is confirmed reaches a requester that reads late."""
    replies, confirmed = scene.consumer("amq.rabbitmq.reply-to", auto_ack=True), 0
    replies.channel.basic_publish("", scene.queue(), b"?", pika.BasicProperties(reply_to="amq.rabbitmq.reply-to"))
    address = scene.get(scene.admin, scene.name(), auto_ack=True).properties.reply_to
    for _count in range(50):
        with suppress(NackError):
            scene.send(address, "x" * 500_000)
            confirmed += 1
    replies.take(confirmed)
    replies.is_quiet()


def fill(scene: Scene, queue: str, count: int, **properties: Any) -> None:
    """Publishes many messages, and waits for the last."""
    channel = scene.channel()
    for _ in range(count):
        channel.basic_publish("", queue, b"many", pika.BasicProperties(**properties))
    channel.close()


def many_held(_: Lab, scene: Scene) -> None:
    """Neither held messages nor waiting dead letters stop a queue."""
    target = scene.queue("dead", max_length=0, overflow="reject-publish")
    queue = scene.queue(consumer_timeout=3_600_000, dead_letter_exchange="", dead_letter_routing_key=target)
    fill(scene, queue, 17_000)
    consumer = scene.consumer(queue)
    consumer.channel.basic_nack(consumer.take(17_000)[-1].tag, multiple=True, requeue=False)
    scene.send(queue, "urgent")
    consumer.gets("urgent")


def behind_selector(lab: Lab, scene: Scene) -> None:
    """A selector finds a message behind many others, and the delivery limit holds for it."""
    dead = scene.queue("dead")
    queue = scene.queue(delivery_limit=2, dead_letter_exchange="", dead_letter_routing_key=dead)
    fill(scene, queue, 17_000)
    scene.send(queue, "poison", headers={"kind": "wanted"})
    with closing(BlockingConnection(url(lab))) as connection:
        receiver = connection.create_receiver(f"/queues/{queue}", credit=1, options=Selector("kind = 'wanted'"))
        for _count in range(3):
            receiver.receive(10)
            delivery = receiver.fetcher.unsettled.popleft()
            delivery.local.failed = True
            delivery.update(delivery.MODIFIED)
            delivery.settle()
        with suppress(Timeout):
            expect("a fourth delivery", receiver.receive(1), None)
    scene.holds(dead, "poison")


def blind_copy(_: Lab, scene: Scene) -> None:
    """`BCC` routes a dead letter too, and no consumer sees it."""
    exchange = scene.exchange()
    target, source = scene.bound(exchange, "hidden", "dead"), scene.queue(message_ttl=0, dead_letter_exchange=exchange)
    scene.send(source, "letter", headers={"BCC": ["hidden"]})
    expect("whether the letter names the key", "hidden" in str(scene.get(scene.admin, target).headers), False)


def no_lifetime(_: Lab, scene: Scene) -> None:
    """With a lifetime of zero, a burst reaches a consumer that waits."""
    consumer = scene.consumer(scene.queue(message_ttl=0), auto_ack=True)
    fill(scene, scene.name(), 3_000)
    consumer.take(3_000)


def groups(lab: Lab, scene: Scene) -> None:
    """A group of JMS stays with one consumer, and selectors see its fields."""
    address, selector = f"/queues/{scene.queue()}", Selector("JMSXGroupID = 'b' AND JMSXGroupSeq = 3 AND JMSTimestamp = 1800000000750")
    with closing(BlockingConnection(url(lab))) as connection:
        receivers = [connection.create_receiver(address, name=it, credit=10) for it in "ab"]
        sender = connection.create_sender(address)
        for number in range(6):
            sender.send(Message(body=number, group_id="a"))
        connection.wait(lambda: sum(it.fetcher.has_message for it in receivers) == 6, timeout=10)
        expect("the messages of each consumer", sorted(it.fetcher.has_message for it in receivers), [0, 6])
        picky = connection.create_receiver(other := f"/queues/{scene.queue('other')}", name="c", options=selector)
        connection.create_sender(other).send(Message(body="b", group_id="b", group_sequence=3, creation_time=1_800_000_000.75))
        expect("the selected message", picky.receive(10).body, "b")


def invalid_neighbour(lab: Lab, scene: Scene) -> None:
    """A message without the schema that its topic demands takes no other with it."""
    lab.walser("schema", "register", f"{scene.name()}-value", stdin='"long"')
    lab.walser("topic", "create", scene.name(), "--partitions=1", "--config=confluent.value.schema.validation=true")
    valid = b"\0\0\0\0\1\2"
    with closing(BlockingConnection(url(lab))) as connection:
        link = connection.create_sender(f"/queues/{scene.queue()}").link
        connection.wait(lambda: link.credit > 2, timeout=10)
        sent = [link.send(Message(body=it, inferred=True)) for it in (valid, b"plain", valid)]
        connection.wait(lambda: all(it.settled for it in sent), timeout=10)
        expect("which are accepted", [it.remote_state == it.ACCEPTED for it in sent], [True, False, True])


def corners(lab: Lab) -> None:
    """All of these, on the same nodes."""
    lab.start({"amqp.consumer.timeout.ms": str(CONSUMER_TIMEOUT_SECONDS * 1000)})
    take(lab, full_target, missing_target, small_target, own_timeout, imported_type, refused_in_transaction, idle_link, deaf_consumer,
         lasting_subscription, delayed_neighbour, long_copy_key, own_deaths, unread_replies, many_held, no_lifetime, groups,
         invalid_neighbour, replaced_target, cancelled_group, behind_selector, blind_copy)
