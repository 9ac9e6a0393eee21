"""Programs for AMQP 0-9-1: exchanges, classic and quorum queues with their arguments, consumers, dead letters and transactions."""

import random
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import Any

import pika
from accepted import accept
from engine import Model, Step, weighted
from pika.exceptions import AMQPError, ChannelClosedByBroker, NackError, UnroutableError

QUEUES = ["q0", "q1", "q2"]
EXCHANGES = ["direct", "topic", "fanout", "headers"]
KEYS = [*QUEUES, "a", "a.b", ""]
PATTERNS = [*KEYS, "*", "#", "a.*", "#.b"]
MATCHES = [{"h": 1}, {"x-match": "any", "h": 1, "g": "x"}, {"x-match": "all", "h": 1, "g": "x"}, {}]


def arguments(dice: random.Random) -> dict[str, Any]:
    """Those of a queue. A lifetime is zero or long, so that timing decides nothing."""
    accept("amqp-length-zero", "amqp-quorum-priority")
    is_quorum = dice.random() < 0.3
    choices: list[tuple[float, str, list[Any]]] = [
        (0.1, "message-ttl", [0, 600_000]), (0.25, "max-length", [1, 3]), (0.1, "max-length-bytes", [5]),
        (0.2, "overflow", ["drop-head"]), (0.3 * (not is_quorum), "max-priority", [1, 1, 5, 5, 5, 33]),
        (0.6, "dead-letter-exchange", ["", *EXCHANGES]), (0.5 * is_quorum, "delivery-limit", [0, 1, 2]),
        (0.1, "single-active-consumer", [True]), (is_quorum, "queue-type", ["quorum"]),
    ]
    chosen = {f"x-{name}": dice.choice(values) for chance, name, values in choices if dice.random() < chance}
    if "x-dead-letter-exchange" in chosen and dice.random() < 0.6:
        chosen["x-dead-letter-routing-key"] = dice.choice(KEYS)
    return chosen


def is_limited(given: dict[str, Any]) -> bool:
    """Whether the arguments of a queue limit its length."""
    return any(it.startswith("x-max-length") for it in given)


def queue_of(taker: str) -> str:
    """The queue in a consumer's tag, or in the label of a `basic.get`."""
    return next(it for it in taker.split() if it in QUEUES)


def declarations(dice: random.Random) -> list[Step]:
    """Those of all queues. In a quarter of the programs, the first queue rejects messages, and no dead letter reaches it."""
    chosen = [arguments(dice) for _ in QUEUES]
    if dice.random() < 0.25:
        accept("amqp-quorum-limit", "amqp-letter-waits")
        chosen = [{name: value for name, value in it.items() if "dead-letter" not in name} for it in chosen]
        chosen[0] = {name: value for name, value in chosen[0].items() if name not in ("x-queue-type", "x-delivery-limit")} | {
            "x-overflow": dice.choice(["reject-publish", "reject-publish-dlx"]), dice.choice(["x-max-length", "x-max-length-bytes"]): 3,
            "x-dead-letter-exchange": "", "x-dead-letter-routing-key": QUEUES[1]}
    return [("declare", *it) for it in zip(QUEUES, chosen, strict=True)]


def draw(dice: random.Random) -> list[Step]:
    """A program."""
    numbers = iter(range(10_000))
    queues = declarations(dice)
    has_quorum_queue = any("x-queue-type" in given for _, _, given in queues)
    priorities = [None, None, 0, 1, 3, 4] if has_quorum_queue else [None, None, 0, 1, 4, 31, 32, 200]

    def message() -> Step:
        choices: list[tuple[float, str, list[Any]]] = [(0.3, "h", [1, 2]), (0.2, "g", ["x"]), (0.1, "CC", [["q1"], ["a", "q2"]]),
                                                       (0.1, "BCC", [["q0"]])]
        headers = {name: dice.choice(values) for chance, name, values in choices if dice.random() < chance}
        return (dice.choice(["", "", "", *EXCHANGES]), dice.choice(KEYS), str(next(numbers)), headers,
                dice.choice(priorities), dice.choice([None] * 8 + ["0", "600000"]))

    def queue() -> str:
        return dice.choice(QUEUES)

    def bind() -> Step:
        return "bind", dice.choice(EXCHANGES), dice.choice(QUEUES * 3 + EXCHANGES), dice.choice(PATTERNS), dice.choice(MATCHES)

    return [*queues, *(bind() for _ in range(4))] + weighted(dice, [
        (2, bind),
        (1, lambda: ("unbind", *bind()[1:])),
        (22, lambda: ("publish", message())),
        (2, lambda: ("transaction", [message() for _ in range(2)], dice.random() < 0.7)),
        (6, lambda: ("get", queue(), dice.random() < 0.2)),
        # Consumers of one queue differ in priority, because the turns of equal ones are open.
        (3, lambda: ("consume", queue(), dice.randrange(2), dice.choice([0, 1, 2]), dice.random() < 0.2)),
        (2, lambda: ("cancel", queue(), dice.randrange(2))),
        (9, lambda: ("settle", dice.randrange(3), dice.choice(["ack", "ack", "requeue", "reject", "reject"]))),
        (1, lambda: ("purge", queue())),
        (1, lambda: ("close",)),
    ], 60)


class Player:
    """One connection that publishes, and one that consumes."""

    def __init__(self, ports: list[int], prefix: str, cleanup: ExitStack) -> None:
        self.prefix = f"{prefix}-"
        self.seen: list[tuple[Any, ...]] = []
        self.queues: dict[str, dict[str, Any]] = {}
        self.consumers: set[str] = set()
        # The tags of the unsettled deliveries, by an order that both brokers share.
        self.held: list[tuple[tuple[bytes, str], int]] = []
        # The quorum queues in which a requeued message may wait. It is their next delivery.
        self.returned_to: set[str] = set()
        lines = [pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", port, heartbeat=0)) for port in (ports[0], ports[-1])]
        for line in lines:
            cleanup.callback(line.close)
        self.admin, self.sender, self.reader = lines[0].channel(), lines[0].channel(), lines[1].channel()
        self.sender.confirm_delivery()
        for kind in EXCHANGES:
            self.admin.exchange_declare(self.prefix + kind, kind, durable=True)
        cleanup.callback(self.delete_all)

    def delete_all(self) -> None:
        """Leaves nothing at the broker."""
        with suppress(AMQPError):
            for name in self.queues:
                self.admin.queue_delete(self.prefix + name)
            for kind in EXCHANGES:
                self.admin.exchange_delete(self.prefix + kind)

    def named(self, value: Any) -> Any:
        """A value with the prefix before the names of queues and exchanges."""
        if isinstance(value, list):
            return [self.named(it) for it in value]
        return self.prefix + value if value in (*QUEUES, *EXCHANGES) else value

    def act(self, step: Step) -> None:
        """Carries out a step. One that names a missing queue does nothing."""
        self.seen = []
        if step[0] == "declare" or all(it in self.queues for it in step[1:3] if it in QUEUES):
            try:
                action: Callable[..., None] = getattr(self, step[0])
                action(*step[1:])
            except ChannelClosedByBroker as error:
                self.seen.append(("closed", error.reply_code))
                self.admin = self.admin if self.admin.is_open else self.admin.connection.channel()
                if not self.reader.is_open:
                    self.close()

    def end(self) -> None:
        """Nothing happens."""

    def declare(self, queue: str, given: dict[str, Any]) -> None:
        """Declares a queue."""
        named = {name: self.named(value) for name, value in given.items()}
        self.admin.queue_declare(self.prefix + queue, durable=True, arguments=named)
        self.queues[queue] = given

    def bind(self, source: str, target: str, key: str, match: dict[str, Any]) -> None:
        """Binds a queue or an exchange."""
        bind = self.admin.queue_bind if target in QUEUES else self.admin.exchange_bind
        bind(*self.named([target, source, key]), match if source == "headers" else None)

    def unbind(self, source: str, target: str, key: str, match: dict[str, Any]) -> None:
        """Removes a binding, which need not exist."""
        unbind = self.admin.queue_unbind if target in QUEUES else self.admin.exchange_unbind
        unbind(*self.named([target, source, key]), match if source == "headers" else None)

    def may_die_at_once(self, expiration: str | None) -> bool:
        """Whether a new message can cause a dead letter, which would race with its copies."""
        return any("x-dead-letter-exchange" in it and (expiration == "0" or it.get("x-message-ttl") == 0 or is_limited(it))
                   for it in self.queues.values())

    def repeats_blind_key(self, key: str, headers: dict[str, Any]) -> bool:
        """Whether a key in `BCC` is also a dead-letter routing key, or the routing key of a message with `CC`."""
        keys = {it.get("x-dead-letter-routing-key") for it in self.queues.values()} | ({key} if "CC" in headers else set())
        return not keys.isdisjoint(headers.get("BCC", []))

    def send(self, channel: Any, message: Step) -> None:
        """Publishes a message."""
        exchange, key, body, headers, priority, expiration = message
        if self.may_die_at_once(expiration):
            accept("amqp-letter-order")
            exchange, headers = "", {name: value for name, value in headers.items() if "CC" not in name}
            priority = None if any("x-max-priority" in it for it in self.queues.values()) else priority
        if self.repeats_blind_key(key, headers):
            accept("amqp-letter-keys")
            headers = {name: value for name, value in headers.items() if name != "BCC"}
        headers = {name: self.named(value) for name, value in headers.items()} or None
        if expiration == "0" and any("x-max-priority" in it for it in self.queues.values()):
            accept("amqp-priority-expiry")
            expiration = None
        properties = pika.BasicProperties(headers=headers, priority=priority, expiration=expiration)
        channel.basic_publish(*self.named([exchange, key]), body.encode(), properties, mandatory=True)

    def publish(self, message: Step) -> None:
        """Waits for the confirm."""
        try:
            self.send(self.sender, message)
        except (NackError, UnroutableError) as error:
            self.seen.append((type(error).__name__,))

    def transaction(self, messages: list[Step], commits: bool) -> None:
        """Commits or rolls back some messages."""
        if commits and any(it.get("x-overflow", "").startswith("reject") for it in self.queues.values()):
            accept("amqp-whole-commit")
            return
        if any("x-max-priority" in it for it in self.queues.values()):
            accept("amqp-commit-priority")
            messages = sorted(messages, key=lambda it: -(it[4] or 0))
        if any(self.may_die_at_once(it[5]) for it in messages):
            messages = messages[:1]
        channel = self.admin.connection.channel()
        channel.tx_select()
        for message in messages:
            self.send(channel, message)
        (channel.tx_commit if commits else channel.tx_rollback)()
        channel.close()

    def get(self, queue: str, is_settled: bool) -> None:
        """Takes one message."""
        if {"x-queue-type", "x-single-active-consumer"} <= set(self.queues[queue]):
            accept("amqp-quorum-get")
            return
        method, properties, body = self.reader.basic_get(self.prefix + queue, is_settled)
        if method:
            self.note(f"get {queue}", is_settled, (method, properties, body))

    def consume(self, queue: str, priority: int, prefetch: int, is_settled: bool) -> None:
        """Begins a consumer, unless the queue has one with this priority."""
        if (tag := f"{queue} {priority}") not in self.consumers:
            if prefetch and "x-queue-type" in self.queues[queue] and any(taker == tag for (_, taker), _ in self.held):
                accept("amqp-quorum-tag")
                return
            self.reader.basic_qos(prefetch_count=prefetch)
            self.reader.basic_consume(self.prefix + queue, lambda _, *parts: self.note(tag, is_settled, parts), is_settled,
                                      consumer_tag=tag, arguments={"x-priority": priority})
            self.consumers.add(tag)

    def cancel(self, queue: str, priority: int) -> None:
        """Ends a consumer. Its messages stay unsettled."""
        if (tag := f"{queue} {priority}") in self.consumers:
            self.reader.basic_cancel(tag)
            self.consumers.remove(tag)

    def settle(self, number: int, how: str) -> None:
        """Settles one of the deliveries."""
        if self.held:
            self.held.sort(key=lambda it: it[0])
            (_, taker), tag = self.held.pop(number % len(self.held))
            queue = queue_of(taker)
            if how == "requeue" and is_limited(self.queues[queue]) and any(queue in it for it in self.consumers):
                accept("amqp-requeue-limit")
                how = "ack"
            if how == "requeue" and queue in self.returned_to:
                accept("amqp-quorum-returns")
                how = "ack"
            if how == "requeue" and "x-queue-type" in self.queues[queue]:
                self.returned_to.add(queue)
            if how == "ack":
                self.reader.basic_ack(tag)
            else:
                self.reader.basic_reject(tag, requeue=how == "requeue")
            # An answer shows that the broker has read the settlement.
            self.reader.basic_qos()

    def purge(self, queue: str) -> None:
        """Empties a queue."""
        self.seen.append(("purged", self.admin.queue_purge(self.prefix + queue).method.message_count))

    def close(self) -> None:
        """Replaces the channel of the consumers."""
        if self.reader.is_open:
            accept("amqp-quorum-returns")
            for queue in (it for it, given in self.queues.items() if "x-queue-type" in given):
                self.cancel(queue, 0)
                self.cancel(queue, 1)
                unsettled = sorted(it for it in self.held if queue in it[0][1])
                kept = 0 if queue in self.returned_to else 1
                for _, tag in unsettled[kept:]:
                    self.reader.basic_ack(tag)
                if unsettled:
                    self.returned_to.add(queue)
            self.reader.close()
        self.reader, self.held, self.consumers = self.reader.connection.channel(), [], set()

    def note(self, taker: str, is_settled: bool, parts: tuple[Any, ...]) -> None:
        """Notes a delivery."""
        method, properties, body = parts
        self.returned_to.discard(queue_of(taker))
        if not is_settled:
            self.held.append(((body, taker), method.delivery_tag))
        headers = dict(properties.headers or {})
        if "x-death" in headers:
            headers["x-death"] = [sorted(it for it in death.items() if it[0] != "time") for death in headers["x-death"]]
            accept("amqp-letter-count", "amqp-letter-cc")
            headers = {name: value for name, value in headers.items() if name not in ("x-delivery-count", "CC")}
        shown = body, method.exchange, method.routing_key, method.redelivered and "x-death" not in headers
        self.seen.append((taker, str((*shown, properties.priority, properties.expiration, sorted(headers.items()))).replace(self.prefix, "")))

    def look(self) -> object:
        """The deliveries of each consumer in their order, and the ready messages of each queue."""
        counts = [self.admin.queue_declare(self.prefix + it, passive=True).method for it in self.queues]
        with suppress(ChannelClosedByBroker):
            self.reader.connection.process_data_events(0)
        return sorted(self.seen, key=lambda it: it[0]), [it.message_count for it in counts]


MODEL = Model(draw, Player)
