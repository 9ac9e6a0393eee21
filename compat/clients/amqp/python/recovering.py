"""Publishes and consumes with pika, and connects again after each failure; see `failover.py`."""

import itertools
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

import pika
from pika.exceptions import AMQPConnectionError, NackError

NAME, *PORTS = sys.argv[1:]
NUMBERS = itertools.count(1)
STOP, END = threading.Event(), threading.Event()


def say(word: str, number: int) -> None:
    """One write, so that the lines of both threads stay apart."""
    print(f"{word} {number}\n", end="", flush=True)


def publish(channel: Any) -> None:
    """A message without a confirm is not sent again."""
    channel.confirm_delivery()
    while not STOP.wait(0.002):
        number = next(NUMBERS)
        try:
            channel.basic_publish(NAME, "", str(number).encode(), pika.BasicProperties(delivery_mode=2), mandatory=True)
        except NackError as error:
            if error.messages:
                raise
        else:
            say("confirmed", number)
    say("stopped", 0)


def consume(channel: Any) -> None:
    """Acknowledges each message after it is printed."""
    channel.basic_qos(prefetch_count=50)
    for delivery, _, body in channel.consume(NAME, inactivity_timeout=0.1):
        if delivery:
            say("got", int(body))
            channel.basic_ack(delivery.delivery_tag)
        elif END.is_set():
            return


def persist(work: Callable[[Any], None], ports: list[str]) -> None:
    """Tries the nodes in turn. An error of the channel ends the thread, since a failover must cause none."""
    for port in itertools.cycle(ports):
        try:
            with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", int(port))) as connection:
                return work(connection.channel())
        except AMQPConnectionError as error:
            print(work.__name__, port, repr(error), file=sys.stderr)
            time.sleep(0.1)


threading.Thread(target=persist, args=(publish, PORTS)).start()
threading.Thread(target=persist, args=(consume, PORTS[::-1])).start()
sys.stdin.readline()
STOP.set()
sys.stdin.read()
END.set()
