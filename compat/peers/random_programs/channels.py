"""Programs for the channels and connections of AMQP 0-9-1: prefetch, consumer priorities, settlements, limits, names and endings.

Two clients share two queues. A client that has lost its channel or its connection opens another for its next step.
"""

import random
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Any

from accepted import accept, is_accepted
from amqp_client import Client, Delivery
from endings import ENDINGS, by_operator
from engine import SURE_SECONDS, Model, Step, weighted
from pika import frame, spec
from wire import CHANNEL_MAX, FRAME_MAX, FRAME_OVERHEAD, Wire, content, method

QUEUES = ["q0", "q1"]
CLIENTS = ["a", "b"]
FRAME_MIN = 8192
BODY_BYTES_MAX = 16 << 20
PROPERTIES_BYTES_MAX = 120 << 10
NAME_BYTES_MAX = 255
SETTLEMENTS = ["ack", "ack", "requeue", "requeue", "reject"]
SPELLINGS = ["n", "n", "n\n", "\rn", "\r\nn\n", "longest"]
# The methods that take a name. An exchange and a queue have the same one.
NAMING: dict[str, Callable[[str], Any]] = {
    "queue.declare": lambda name: spec.Queue.Declare(queue=name, durable=True),
    "queue.declare passive": lambda name: spec.Queue.Declare(queue=name, passive=True),
    "queue.bind": lambda name: spec.Queue.Bind(queue=name, exchange=name, routing_key=""),
    "queue.purge": lambda name: spec.Queue.Purge(queue=name),
    "queue.delete": lambda name: spec.Queue.Delete(queue=name),
    "basic.get": lambda name: spec.Basic.Get(queue=name, no_ack=True),
    "exchange.declare": lambda name: spec.Exchange.Declare(exchange=name, type="fanout", durable=True),
    "exchange.declare passive": lambda name: spec.Exchange.Declare(exchange=name, passive=True),
    "exchange.delete": lambda name: spec.Exchange.Delete(exchange=name),
}
# Changes nothing. Its answer shows that the broker has read what came before it.
PING = spec.Exchange.Declare(exchange="amq.direct", passive=True)


def declaration(dice: random.Random, queue: str) -> Step:
    """Declares a queue that lasts, that ends with its last consumer, or that ends with its connection."""
    is_quorum = dice.random() < 0.35
    choices: list[tuple[float, str, list[Any]]] = [
        (is_quorum, "queue-type", ["quorum"]), (0.35, "single-active-consumer", [True]), (0.3, "max-length", [1, 1, 2]),
        # RabbitMQ creates a store for each priority. With 100, a declaration can take half a minute on a busy machine.
        (0.3 * (not is_quorum), "max-priority", [2, 2, 2, 5, 33]),
    ]
    given = {f"x-{name}": dice.choice(values) for chance, name, values in choices if dice.random() < chance}
    life = "durable" if is_quorum else dice.choice(["durable"] * 6 + ["auto_delete", "exclusive"])
    return "declare", dice.choice(CLIENTS), queue, life, given


def draw(dice: random.Random) -> list[Step]:
    """A program. It has only some of the themes, so that their steps meet often."""
    numbers = iter(range(10_000))

    def client() -> str:
        return dice.choice(["a", *CLIENTS])

    def queue() -> str:
        return dice.choice(["q0", *QUEUES])

    def publish(size: tuple[str, int] | None = None) -> Step:
        return "publish", client(), queue(), next(numbers), dice.choice([None, 0, 1, 4, 31, 32, 33, 100, 255]), size

    def connect() -> Step:
        frame_max = dice.choice([FRAME_MIN, 10_000, FRAME_MAX])
        return "connect", client(), frame_max, dice.choice([1, 7, CHANNEL_MAX]), dice.choice([0, 0, 1])

    def consume() -> Step:
        return "consume", client(), queue(), dice.choice([-1, 0, 1, 10]), dice.choice([None, 0, 1, 2]), dice.random() < 0.1

    def publish_at_limit() -> Step:
        return publish((dice.choice(["body", "body", "frame", "header"]), dice.choice([-1, 0, 0, 1, 9])))

    def name() -> Step:
        return "name", client(), dice.choice([*NAMING, "queue.declare", "exchange.declare"]), dice.choice(SPELLINGS)

    always: list[tuple[int, Callable[[], Step]]] = [
        (20, publish),
        (8, lambda: ("get", client(), queue(), dice.random() < 0.2)),
        (7, lambda: ("settle", client(), dice.randrange(3), dice.choice(SETTLEMENTS))),
        (4, lambda: ("bursts", client(), dice.choice([[None], [next(numbers) for _ in range(6)]]), dice.choice(SETTLEMENTS))),
        (1, lambda: declaration(dice, queue())),
    ]
    themes: list[tuple[float, list[tuple[int, Callable[[], Step]]]]] = [
        (0.8, [(7, consume), (3, lambda: ("cancel", client(), dice.randrange(3)))]),
        (0.4, [(5, lambda: ("share", client(), dice.choice([0, 1, 1, 2, 3])))]),
        (0.3, [(3, lambda: ("select", client())), (4, lambda: ("finish", client(), dice.random() < 0.7)),
               (2, lambda: ("repeat", client(), dice.choice(["ack", "requeue", "reject"])))]),
        (0.5, [(5, lambda: ("leave", client(), dice.choice([*ENDINGS, "operator"]), queue())), (1, connect)]),
        (0.3, [(6, publish_at_limit), (1, connect),
               (1, lambda: ("open", client(), dice.choice(["count", "number"]))),
               (1, lambda: ("tune", "a", dice.choice([0, 4096, FRAME_MIN - 1, FRAME_MIN, FRAME_MAX, FRAME_MAX + 1]),
                            dice.choice([0, 1, CHANNEL_MAX, CHANNEL_MAX, CHANNEL_MAX + 1])))]),
        (0.02, [(1, lambda: publish(("message", dice.choice([0, 1]))))]),
        (0.02, [(1, lambda: ("crowd", client(), 1001))]),
        (0.15, [(12, name)]),
    ]
    makers = always + [maker for chance, theme in themes if dice.random() < chance for maker in theme]
    return [connect(), *(declaration(dice, it) for it in QUEUES), *weighted(dice, makers, 60)]


@dataclass
class Queue:
    """A queue that was declared."""

    given: dict[str, Any]
    owner: Client | None
    is_gone: bool = False

    @property
    def is_quorum(self) -> bool:
        """Whether it is a quorum queue."""
        return "x-queue-type" in self.given


class Player:
    """The two clients, and a third that counts the messages and consumers. The last port is that of the management API."""

    def __init__(self, ports: list[int], prefix: str, cleanup: ExitStack) -> None:
        self.prefix = f"{prefix}-"
        *nodes, management_port = ports
        self.endings = ENDINGS | {"operator": by_operator(management_port)}
        # The queue of each message that was given back and has not come again.
        self.returned: dict[int, str] = {}
        self.admin = Client(nodes[0], self.prefix, self.returned)
        self.clients = {name: Client(nodes[-index], self.prefix, self.returned) for index, name in enumerate(CLIENTS)}
        self.queues: dict[str, Queue] = {}
        self.names: set[str] = set()
        cleanup.callback(self.delete_all)

    def delete_all(self) -> None:
        """Leaves nothing at the broker."""
        for client in self.clients.values():
            client.drop()
        for name in self.queues:
            self.admin.call(spec.Queue.Delete(queue=self.prefix + name))
        for name in self.names:
            self.admin.call(spec.Queue.Delete(queue=name))
            self.admin.call(spec.Exchange.Delete(exchange=name))
        self.admin.call(PING)
        self.admin.drop()

    def act(self, step: Step) -> None:
        """Carries out a step. One that names a queue that was never declared does nothing."""
        for client in self.clients.values():
            client.seen = []
        if step[0] == "declare" or (step[0] != "end" and all(it in self.queues for it in step if it in QUEUES)):
            getattr(self, step[0])(self.clients[step[1]], *step[2:])

    def look(self) -> object:
        """What each consumer has seen in its order, and the counts of each queue."""
        counts = {name: self.count(name, queue) for name, queue in self.queues.items()}
        for client in self.clients.values():
            if client.wire:
                client.wire.read()
        return {name: sorted(client.seen, key=lambda it: it[0]) for name, client in self.clients.items() if client.seen}, counts

    def count(self, name: str, queue: Queue) -> object:
        """The ready messages and the consumers, or the code of the refusal."""
        if queue.is_gone:
            return 404
        if answer := self.admin.call(spec.Queue.Declare(queue=self.prefix + name, passive=True)):
            hides_consumers = queue.is_quorum and is_accepted("amqp-quorum-consumers")
            return answer.message_count, None if hides_consumers else answer.consumer_count
        _, code = self.admin.seen.pop()
        queue.is_gone = code == 404
        return code

    def declare(self, client: Client, queue: str, life: str, given: dict[str, Any]) -> None:
        """Declares a queue that is missing."""
        if queue not in self.queues or self.queues[queue].is_gone:
            flags = {"durable": life != "exclusive", life: True}
            client.call(spec.Queue.Declare(queue=self.prefix + queue, arguments=given, **flags))
            self.queues[queue] = Queue(given, client if life == "exclusive" else None)

    def connect(self, client: Client, frame_max: int, channel_max: int, heartbeat: int) -> None:
        """Replaces the connection by one with other limits."""
        if client.wire and client.wire.is_open:
            self.prepare_end(client)
            client.wire.call(0, spec.Connection.Close(200, "done", 0, 0))
            client.drop()
        client.frame_max = frame_max
        client.channel = channel_max
        client.heartbeat = heartbeat
        client.line()

    def tune(self, client: Client, frame_max: int, channel_max: int) -> None:
        """Tries limits on a connection of its own."""
        if is_accepted("amqp-tune-limits") and not (FRAME_MIN <= frame_max <= FRAME_MAX and 0 < channel_max <= CHANNEL_MAX):
            return
        wire = Wire(client.port, lambda _: None)
        client.seen.append(("opened", wire.open(frame_max, channel_max)))
        wire.drop()

    def open(self, client: Client, how: str) -> None:
        """Opens a second channel on a connection that allows one, or a channel whose number is too high."""
        if how == "number" and is_accepted("amqp-channel-number"):
            return
        wire = Wire(client.port, lambda event: client.seen.append(("open", getattr(event, "reply_code", event))))
        wire.open(channel_max=1)
        if how == "count":
            wire.call(1, spec.Channel.Open())
        wire.call(2, spec.Channel.Open())
        wire.drop()

    def crowd(self, client: Client, count: int) -> None:
        """Starts many consumers on one channel of a connection of its own."""
        other = Client(client.port, self.prefix, {})
        name = f"{self.prefix}crowd"
        self.names.add(name)
        other.call(spec.Queue.Declare(queue=name, durable=True))
        requests = (spec.Basic.Consume(queue=name, consumer_tag=str(it), nowait=True) for it in range(count))
        other.call(PING, b"".join(method(other.channel, it) for it in requests))
        client.seen += other.seen
        other.drop()

    def name(self, client: Client, verb: str, spelling: str) -> None:
        """Uses a name with line breaks, or the longest one."""
        name = self.prefix.ljust(NAME_BYTES_MAX, "n") if spelling == "longest" else self.prefix + spelling
        self.names.add(name)
        self.admin.seen = []
        answer = self.admin.call(NAMING[verb](name))
        client.seen += [(answer.NAME, getattr(answer, "queue", "").removeprefix(self.prefix))] if answer else self.admin.seen

    def publish(self, client: Client, queue: str, number: int, priority: int | None, size: tuple[str, int] | None) -> None:
        """Publishes a message. `size` names the part that is at its limit, and the bytes by which it passes the limit."""
        client.line()
        if client.in_transaction and client.has_published:
            accept("amqp-commit-priority")
            return
        if client.uncommitted and is_accepted("amqp-commit-order"):
            return
        if self.queues[queue].is_quorum and priority:
            accept("amqp-quorum-priority")
            priority = min(priority, 4)
        client.has_published = client.in_transaction
        client.published_to = queue

        part, excess = size or ("", 0)
        payload_max = client.frame_max - FRAME_OVERHEAD
        properties = spec.BasicProperties(correlation_id=str(number), priority=priority)
        body = str(number).encode()
        if part == "header":
            frame_bytes = client.frame_max + excess
            if is_accepted("amqp-properties-size"):
                frame_bytes = min(frame_bytes, PROPERTIES_BYTES_MAX)
            properties.headers = {"padding": ""}
            properties.headers["padding"] = "p" * (frame_bytes - len(frame.Header(1, 0, properties).marshal()))
        elif part:
            body = random.Random(number).randbytes((BODY_BYTES_MAX if part == "message" else payload_max) + excess)
        if excess > 0 and part != "body":
            self.prepare_end(client)

        frames = content(client.channel, properties, body, len(body) if part == "frame" else payload_max)
        client.call(PING, method(client.channel, spec.Basic.Publish(routing_key=self.prefix + queue)) + frames)

    def may_take(self, client: Client, queue: str) -> bool:
        """Whether the queue is open to this client. Otherwise the broker is about to close the channel."""
        found = self.queues[queue]
        return not found.is_gone and found.owner in (None, client)

    def get(self, client: Client, queue: str, is_settled: bool, before: bytes = b"") -> None:
        """Takes one message."""
        if self.queues[queue].is_quorum and "x-single-active-consumer" in self.queues[queue].given:
            accept("amqp-quorum-get")
            client.call(PING, before)
            return
        if not self.may_take(client, queue):
            self.prepare_end(client)
        client.line()
        (client.no_ack_takers.add if is_settled else client.no_ack_takers.discard)("get")
        client.call(spec.Basic.Get(queue=self.prefix + queue, no_ack=is_settled), before)

    def consume(self, client: Client, queue: str, priority: int, prefetch: int | None, is_settled: bool) -> None:
        """Starts a consumer, unless the queue has one with this priority: the turns of equal ones are open."""
        client.line()
        tag = f"{queue} {priority}"
        if any(tag in it.consumers for it in self.clients.values()):
            return
        # A tag is not used twice while it has unsettled deliveries.
        if any(it.taker == tag for it in client.held + client.uncommitted):
            return
        if "x-max-length" in self.queues[queue].given and any(it.uncommitted for it in self.clients.values()):
            accept("amqp-requeue-limit")
            return
        if client.shared_prefetch and self.queues[queue].is_quorum and is_accepted("amqp-quorum-shared"):
            return
        if client.shared_prefetch and is_settled and is_accepted("amqp-shared-no-ack"):
            return
        if client.shared_prefetch and self.takers(client) and is_accepted("amqp-shared-reserves"):
            return

        if not self.may_take(client, queue):
            self.prepare_end(client)
        if prefetch is not None and not (client.shared_prefetch and is_accepted("amqp-shared-stays")):
            self.narrow()
            client.call(spec.Basic.Qos(prefetch_count=prefetch))
        (client.no_ack_takers.add if is_settled else client.no_ack_takers.discard)(tag)
        client.consumers[tag] = queue
        arguments = {"x-priority": priority}
        client.call(spec.Basic.Consume(queue=self.prefix + queue, consumer_tag=tag, no_ack=is_settled, arguments=arguments))

    def cancel(self, client: Client, number: int) -> None:
        """Ends one of the consumers. Its messages stay unsettled."""
        if client.consumers:
            self.cancel_tag(client, sorted(client.consumers)[number % len(client.consumers)])

    def cancel_tag(self, client: Client, tag: str) -> None:
        """Ends a consumer."""
        self.finish_takeover(tag)
        client.consumers.pop(tag, None)
        client.call(spec.Basic.Cancel(consumer_tag=tag))

    def finish_takeover(self, tag: str) -> None:
        """Lets a single active consumer of a quorum queue take over before it ends, by settling what the others hold."""
        name = tag.split()[0]
        queue = self.queues[name]
        if queue.is_quorum and "x-single-active-consumer" in queue.given and is_accepted("amqp-active-resumes"):
            for client in self.clients.values():
                takers = {it for it, consumed in client.consumers.items() if consumed == name and it != tag}
                if held := [it for it in client.held + client.uncommitted if it.taker in takers]:
                    self.acknowledge(client, held)
                    # Otherwise the first deliveries of the new consumer would race with its end.
                    time.sleep(SURE_SECONDS)
                    self.look()

    def acknowledge(self, client: Client, deliveries: list[Delivery]) -> None:
        """Acknowledges deliveries for good. An open transaction is rolled back first."""
        if deliveries:
            self.finish(client, commits=False)
            for delivery in sorted(deliveries):
                # The broker may have closed the channel meanwhile.
                if delivery in client.held:
                    client.held.remove(delivery)
                    client.call(PING, self.settlement(client, delivery, "ack"))
            self.finish(client, commits=True)

    def takers(self, client: Client) -> set[str]:
        """The tags of the channel's consumers, and of the cancelled ones that hold messages."""
        return {*client.consumers, *(it.taker for it in client.held + client.uncommitted)} - {"get"}

    def share(self, client: Client, prefetch: int) -> None:
        """Sets the prefetch that the consumers of the channel share."""
        client.line()
        unsettled = client.held + client.uncommitted
        if is_accepted("amqp-shared-after-get") and any(it.taker == "get" for it in unsettled):
            return
        if is_accepted("amqp-shared-no-ack") and client.no_ack_takers & client.consumers.keys():
            return
        if len(self.takers(client)) > 1 and is_accepted("amqp-shared-reserves"):
            return
        queues = [*client.consumers.values(), *(it.queue for it in unsettled)]
        if is_accepted("amqp-quorum-shared") and any(self.queues[it].is_quorum for it in queues):
            return
        self.narrow()
        client.call(spec.Basic.Qos(prefetch_count=prefetch, global_qos=True))
        client.shared_prefetch = prefetch

    def narrow(self) -> None:
        """Leaves a shared prefetch the consumers of one queue, because it is open which of two queues gets a free place."""
        for client in self.clients.values():
            if client.shared_prefetch:
                for tag in sorted(tag for tag, queue in client.consumers.items() if queue != min(client.consumers.values())):
                    self.cancel_tag(client, tag)

    def return_differs(self, queue: str) -> bool:
        """Whether a message that comes back meets a length limit and a consumer, or a second one in a quorum queue."""
        accept("amqp-requeue-limit", "amqp-quorum-returns")
        if self.queues[queue].is_quorum and queue in self.returned.values():
            return True
        return "x-max-length" in self.queues[queue].given and any(queue in it.consumers.values() for it in self.clients.values())

    def settlement(self, client: Client, delivery: Delivery, how: str) -> bytes:
        """The frame that settles a delivery."""
        # Under a shared prefetch, RabbitMQ gives the free place sometimes to the requeued message and sometimes to the next.
        is_open = client.shared_prefetch and delivery.queue in client.consumers.values()
        if how == "ack" or (how == "requeue" and (is_open or self.return_differs(delivery.queue))):
            return method(client.channel, spec.Basic.Ack(delivery.tag))
        if how == "requeue":
            self.returned[delivery.number] = delivery.queue
        return method(client.channel, spec.Basic.Nack(delivery.tag, requeue=how == "requeue"))

    def release(self, client: Client, delivery: Delivery, how: str) -> bytes:
        """Notes the settlement of a delivery, and returns its frame."""
        self.narrow()
        client.held.remove(delivery)
        client.last_settled = delivery
        if client.in_transaction:
            client.uncommitted.append(delivery)
        return self.settlement(client, delivery, how)

    def settle(self, client: Client, number: int, how: str) -> None:
        """Settles one of the deliveries."""
        if client.held and not (client.has_published and is_accepted("amqp-commit-order")):
            client.call(PING, self.release(client, sorted(client.held)[number % len(client.held)], how))

    def bursts(self, client: Client, numbers: list[int | None], how: str) -> None:
        """Repeats a burst. A race in the broker has to show in two attempts, and a single burst would often miss it."""
        for number in numbers:
            self.burst(client, number, how)

    def burst(self, client: Client, number: int | None, how: str) -> None:
        """Sends a message if it has a number, a settlement and `basic.get` in one write. No consumer may race with them."""
        consumed = [queue for it in self.clients.values() for queue in it.consumers.values()]
        delivery = min((it for it in client.held if it.queue not in consumed), default=None)
        if not delivery or client.in_transaction:
            return
        frames = b""
        # In a quorum queue of RabbitMQ, the same `basic.get` sometimes overtakes the message and sometimes does not.
        if number is not None and not self.queues[delivery.queue].is_quorum:
            frames += method(client.channel, spec.Basic.Publish(routing_key=self.prefix + delivery.queue))
            frames += content(client.channel, spec.BasicProperties(correlation_id=str(number)), str(number).encode(), FRAME_MIN)
        self.get(client, delivery.queue, False, frames + self.release(client, delivery, how))

    def repeat(self, client: Client, how: str) -> None:
        """Settles the last delivery a second time."""
        if delivery := client.last_settled:
            self.prepare_end(client)
            client.call(PING, self.settlement(client, delivery, how))

    def select(self, client: Client) -> None:
        """Makes the channel transactional."""
        client.call(spec.Tx.Select())
        client.in_transaction = True

    def finish(self, client: Client, commits: bool) -> None:
        """Commits or rolls back."""
        if not client.in_transaction:
            return
        self.narrow()
        if client.has_published and self.queues[client.published_to].is_gone and is_accepted("amqp-commit-routing"):
            commits = False
        if not commits and client.uncommitted:
            client.held += client.uncommitted
            client.last_settled = None
        client.uncommitted = []
        client.has_published = False
        client.call(spec.Tx.Commit() if commits else spec.Tx.Rollback())

    def prepare_end(self, client: Client) -> None:
        """Avoids the accepted differences among the messages that come back when the channel ends."""
        self.narrow()
        for tag in sorted(client.consumers):
            self.finish_takeover(tag)
        for name, queue in self.queues.items():
            holders = {it.taker for it in client.held + client.uncommitted if it.queue == name}
            returns_in_parts = len(holders) > 1 and is_accepted("amqp-close-order")
            if not (queue.is_quorum or self.return_differs(name) or returns_in_parts):
                continue
            accept("amqp-quorum-returns")
            own = sorted(tag for tag, it in client.consumers.items() if it == name)
            unsettled = [it for it in client.held + client.uncommitted if it.queue == name]
            if len(own) == 1 and [it.taker for it in unsettled] in ([], own) and not self.return_differs(name):
                continue

            for tag in own:
                self.cancel_tag(client, tag)
            if own and "x-single-active-consumer" in queue.given:
                # Otherwise the first deliveries of the next consumer would race with the message that comes back.
                time.sleep(SURE_SECONDS)
                self.look()
            kept = 0 if self.return_differs(name) else 1
            self.acknowledge(client, sorted(unsettled)[kept:])
        self.returned.update({it.number: it.queue for it in client.held + client.uncommitted})

    def leave(self, client: Client, how: str, queue: str) -> None:
        """Ends the channel or the connection."""
        if how == "silence" and not client.heartbeat:
            return
        wire = client.line()
        self.prepare_end(client)
        self.endings[how](wire, client.channel, self.prefix + queue)
        client.forget_channel()


MODEL = Model(draw, Player)
