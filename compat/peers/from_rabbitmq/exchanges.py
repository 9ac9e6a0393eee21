"""The exchanges of RabbitMQ's plugins: `x-delayed-message` and `x-consistent-hash`."""

import time
from collections import Counter
from typing import Any

from harness.lab import expect, until
from peers.from_rabbitmq.servers import Lab, drain, send, take


def declare_delayed(channel: Any) -> None:
    """The exchange `later` leads to the queue `due`."""
    channel.exchange_declare("later", "x-delayed-message", durable=True, arguments={"x-delayed-type": "topic"})
    channel.queue_declare("due", durable=True)
    channel.queue_bind("due", "later", "a.*")


def delay(channel: Any, text: str, ms: int, to: tuple[str, str] = ("later", "a.b")) -> float:
    """Publishes a message, and returns the earliest time of its delivery."""
    due = time.monotonic() + ms / 1000
    expect(f"the confirm of {text}", send(channel, *to, text, **{"x-delay": ms}), True)
    return due


def arrives(channel: Any, text: str, ms: int, due: float) -> None:
    """The next message is this one, and is not early."""
    _, headers, found = take(channel, "due")
    expect("the next message and its x-delay", (found, headers.get("x-delay")), (text, -ms))
    expect(f"whether {text} is early", time.monotonic() < due - 0.01, False)


def delays(lab: Lab) -> None:
    """Messages arrive in the order of their due times, also from a transaction or as dead letters."""
    server = lab.open()
    channel = server.channel()
    declare_delayed(channel)
    slow, quick = delay(channel, "slow", 2500), delay(channel, "quick", 1000)
    delay(channel, "unbound", 1, ("later", "b.c"))
    send(channel, "later", "a.b", "plain")
    expect("a message without a delay", take(channel, "due")[2], "plain")
    arrives(channel, "quick", 1000, quick)
    arrives(channel, "slow", 2500, slow)
    delay(channel, "direct", 60_000, ("", "due"))
    expect("the header at another exchange", take(channel, "due")[1], {"x-delay": 60_000})

    transacted = server.channel(confirms=False)
    transacted.tx_select()
    delay(transacted, "rolled back", 100)
    transacted.tx_rollback()
    due = delay(transacted, "committed", 1000)
    transacted.tx_commit()
    arrives(channel, "committed", 1000, due)

    channel.queue_declare("work", durable=True, arguments={"x-dead-letter-exchange": "later", "x-dead-letter-routing-key": "a.dead"})
    delay(channel, "retried", 1000, ("", "work"))
    tag, due = take(channel, "work", auto_ack=False)[0].delivery_tag, time.monotonic() + 1
    channel.basic_reject(tag, requeue=False)
    arrives(channel, "retried", 1000, due)
    expect("the rest", drain(channel, "due"), [])
    expect("a declaration without x-delayed-type", server.attempt(lambda it: it.exchange_declare("x", "x-delayed-message")), "406")


def lasting_delays(lab: Lab) -> None:
    """Confirmed messages wait through the loss of each node."""
    server = lab.open()
    channel = server.channel()
    declare_delayed(channel)
    ms = 4000 * len(lab.nodes)
    delay(channel, "tomorrow", 86_400_000)
    dues = [delay(channel, str(number), ms) for number in range(10)]
    lab.restart()
    channel = server.channel()
    for number, due in enumerate(dues):
        arrives(channel, str(number), ms, due)
    expect("the rest", drain(channel, "due"), [])


def delays_free_the_disk(lab: Lab) -> None:
    """A waiting message does not keep the acknowledged ones behind it on disk, and still arrives once."""
    channel = lab.open().channel()
    declare_delayed(channel)
    lab.walser("topic", "alter", "due", "--config", f"segment.bytes={1 << 20}")
    delay(channel, "tomorrow", 86_400_000)
    due = delay(channel, "soon", 15_000)
    for _ in range(10):
        send(channel, "later", "a.b", "x" * 400_000)
        take(channel, "due")

    until("the first segment is gone", lambda: not any((it.data / "due-0" / f"{0:020}.log").exists() for it in lab.nodes))
    arrives(channel, "soon", 15_000, due)
    expect("the rest", drain(channel, "due"), [])


def hashing(lab: Lab) -> None:
    """Each key has one queue, at every node and after a restart. Weights count, and a lost queue moves only its own keys."""
    server = lab.open()
    channel, weights, keys = server.channel(), {"one": "1", "two": "1", "heavy": "6"}, [f"key-{it}" for it in range(200)]
    channel.exchange_declare("spread", "x-consistent-hash", durable=True)
    channel.exchange_declare("by-header", "x-consistent-hash", durable=True, arguments={"hash-header": "user"})
    for queue, weight in weights.items():
        channel.queue_declare(queue, durable=True)
        for exchange in ("spread", "by-header"):
            channel.queue_bind(queue, exchange, weight)

    def spread(channel: Any, exchange: str = "spread") -> dict[str, list[str]]:
        for key in keys:
            send(channel, exchange, key if exchange == "spread" else "same", key, user=key)
        found = {queue: drain(channel, queue) for queue in weights}
        counts = Counter(key for some in found.values() for key in some)
        expect("keys that did not arrive once", {key: counts[key] for key in keys if counts[key] != 1}, {})
        return found

    first = spread(channel)
    for found in (first, spread(channel, "by-header")):
        sizes = [len(it) for it in found.values()]
        expect("the shares", (min(sizes) > 5 and sizes[2] > 120) or sizes, True)
    expect("a weight that is no number", server.attempt(lambda it: it.queue_bind("one", "spread", "many")), "406")
    lab.restart()
    channel = lab.server(0).channel()
    # The last deliveries before a kill may come again.
    for queue in weights:
        drain(channel, queue)
    expect("the queues of the keys after a restart", spread(channel), first)
    channel.queue_unbind("two", "spread", "1")
    after = spread(channel)
    expect("keys that moved", {queue: set(first[queue]) - set(after[queue]) for queue in weights},
           {"one": set(), "two": set(first["two"]), "heavy": set()})
