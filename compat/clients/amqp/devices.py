"""Publishers and consumers that outlast faults, and the verdict on what they have seen.

`devices.py HOST:PORT...` runs them slowly until its input ends. It prints `ready`, and then a summary and its complaints.
An exchange copies each message to two queues. `single` has one consumer, and `shared` has two.
"""

import itertools
import os
import random
import sys
import threading
import time
import warnings
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[2]))

import pika
from pika.exceptions import AMQPConnectionError, AMQPError

from harness import history

PATIENCE_SECONDS = float(os.environ.get("PATIENCE_SECONDS", "40"))
EXCHANGE, SINGLE, SHARED = "fanned", "queue-single", "queue-shared"
WINDOW = 10
PAUSE_SECONDS = 0.3


def connect(addresses: list[str]) -> Any:
    """A connection to any node. Heartbeats end it if that node freezes."""
    return pika.BlockingConnection(pika.URLParameters(f"amqp://{random.choice(addresses)}?heartbeat=2&stack_timeout=4"))


class Device(threading.Thread):
    """A client that connects again after each failure."""

    def __init__(self, addresses: list[str], name: str) -> None:
        super().__init__(name=name, daemon=True)
        self.addresses, self.connections = addresses, 0
        self.faults: list[str] = []
        self.start()

    def run(self) -> None:
        while True:
            try:
                with connect(self.addresses) as connection:
                    self.connections += 1
                    self.serve(connection.channel())
            except (AMQPConnectionError, OSError, pika.adapters.utils.connection_workflow.AMQPConnectorException):
                pass
            except AMQPError as error:
                # Clients recover from a lost connection, but most do not from a closed channel.
                self.faults.append(f"{self.name} got {error!r}")
            time.sleep(0.1)

    def serve(self, channel: Any) -> None:
        """Uses a channel until it fails."""


class Publisher(Device):
    """Publishes `NAME NUMBER` in bursts. A message without a confirm is not sent again."""

    def __init__(self, addresses: list[str], name: str) -> None:
        self.sent: list[str] = []
        self.confirmed: set[str] = set()
        self.is_paused = False
        super().__init__(addresses, name)

    def serve(self, channel: Any) -> None:
        waiting: dict[int, str] = {}
        tags = itertools.count(1)

        def answered(frame: Any) -> None:
            answer = frame.method
            for tag in [it for it in waiting if it == answer.delivery_tag or (answer.multiple and it < answer.delivery_tag)]:
                body = waiting.pop(tag)
                if isinstance(answer, pika.spec.Basic.Ack):
                    self.confirmed.add(body)

        # The blocking channel would allow only one open confirm.
        channel._impl.confirm_delivery(answered, lambda _: None)
        channel.basic_qos()
        while True:
            while len(waiting) < WINDOW and not self.is_paused:
                body = waiting[next(tags)] = f"{self.name} {len(self.sent)}"
                self.sent.append(body)
                channel.basic_publish(EXCHANGE, "", body.encode(), pika.BasicProperties(delivery_mode=2))
            channel.connection.sleep(PAUSE_SECONDS)


class Consumer(Device):
    """Notes each message, and then acknowledges it."""

    def __init__(self, addresses: list[str], queue: str) -> None:
        self.got: list[str] = []
        super().__init__(addresses, queue)

    def serve(self, channel: Any) -> None:
        channel.basic_qos(prefetch_count=2 * WINDOW)
        for delivery, _, body in channel.consume(self.name):
            self.got.append(body.decode(errors="replace"))
            channel.basic_ack(delivery.delivery_tag)
        self.faults.append(f"the broker has cancelled a consumer of {self.name}")


def verdict(sent: set[str], confirmed: set[str], got: list[str], is_ordered: bool) -> list[str]:
    """What is wrong with the deliveries of one queue. A message without a confirm may arrive at any time, or never."""
    by_publisher: dict[str, list[str]] = {}
    for body in sorted(confirmed, key=lambda it: int(it.split()[1])) if is_ordered else ():
        by_publisher.setdefault(body.split()[0], []).append(body)

    found = {
        "confirmed messages are lost": history.lost(sorted(confirmed), got),
        "messages were never sent": history.unexpected(sent, got),
        "first deliveries are early or late": [body for bodies in by_publisher.values() for body in history.reordered(bodies, got)],
    }
    return [f"{len(some)} {what}, such as '{some[0]}'" for what, some in found.items() if some]


def self_test() -> None:
    """The verdict has to find each planted fault, and to allow repetitions and late messages without a confirm."""
    for numbers, wanted in (("0 2 0 2 1", ""), ("0 1", "lost"), ("0 2 3", "never sent"), ("2 0 2", "late")):
        found = verdict({"a 0", "a 1", "a 2"}, {"a 0", "a 2"}, [f"a {it}" for it in numbers.split()], is_ordered=True)
        if len(found) != bool(wanted) or wanted not in "".join(found):
            raise AssertionError(f"the verdict on {numbers} is {found}")


def wait(is_done: Callable[[], bool]) -> bool:
    """Returns whether it has happened in time."""
    end = time.monotonic() + PATIENCE_SECONDS
    while not is_done() and time.monotonic() < end:
        time.sleep(0.2)
    return is_done()


def declare(addresses: list[str]) -> bool:
    """Returns whether the exchange and the queues are there."""
    with suppress(AMQPError), connect(addresses) as connection:
        channel = connection.channel()
        channel.exchange_declare(EXCHANGE, "fanout", durable=True)
        # Otherwise a new connection would overtake the messages that the broker still counts as sent to the old one.
        for queue, arguments in ((SINGLE, {"x-single-active-consumer": True}), (SHARED, {})):
            channel.queue_declare(queue, durable=True, arguments=arguments)
            channel.queue_bind(queue, EXCHANGE)
        return True
    return False


def main() -> None:
    """For the chaos test, whose disks are small."""
    warnings.filterwarnings("ignore", "BlockingConnection is deprecated")
    self_test()
    addresses = sys.argv[1:]
    if not wait(lambda: declare(addresses)):
        sys.exit("the queues cannot be declared")
    consumers = [Consumer(addresses, queue) for queue in (SINGLE, SHARED, SHARED)]
    publishers = [Publisher(addresses, f"writer{number}") for number in range(3)]

    def wrong() -> list[str]:
        confirmed = set[str]().union(*(it.confirmed for it in publishers))
        got = {queue: [body for it in consumers if it.name == queue for body in it.got] for queue in (SINGLE, SHARED)}
        sent = {body for it in publishers for body in it.sent}
        return [f"{queue}: {text}" for queue in got for text in verdict(sent, confirmed, got[queue], queue == SINGLE)]

    print("ready", flush=True)
    sys.stdin.read()
    goals = {it: len(it.confirmed) + WINDOW for it in publishers}
    complaints = [] if wait(lambda: all(len(it.confirmed) > goals[it] for it in goals)) else ["a publisher makes no progress"]
    for publisher in publishers:
        publisher.is_paused = True
    time.sleep(4 * PAUSE_SECONDS)
    wait(lambda: not any("lost" in it for it in wrong()))
    devices = [*publishers, *consumers]
    complaints += wrong() + sorted({fault for it in devices for fault in it.faults})
    complaints += [f"{it.name} has ended" for it in devices if not it.is_alive()]
    print(f"AMQP: {sum(len(it.confirmed) for it in publishers)} of {sum(len(it.sent) for it in publishers)} messages confirmed, "
          f"{sum(len(it.got) for it in consumers)} deliveries from two queues, over {sum(it.connections for it in devices)} "
          "connections", *complaints, sep="\n")


if __name__ == "__main__":
    main()
