"""The ways of AMQP 0-9-1, with pika."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

import pika
from pika.exceptions import AMQPError, ChannelClosedByBroker

from faults.contract import logins
from faults.contract.lane import ANSWER_SECONDS, POLL_SECONDS, Adapter, Inbox


@contextmanager
def connected(host: str) -> Iterator[Any]:
    """A connection. Heartbeats end it if its node freezes."""
    address = f"amqp://{logins.own().user}:{logins.PASSWORD}@{host}?heartbeat=2&stack_timeout={ANSWER_SECONDS}"
    connection = pika.BlockingConnection(pika.URLParameters(address))
    try:
        yield connection
    finally:
        with suppress(AMQPError):
            connection.close()


def deliveries(host: str, queue: str, inbox: Inbox, opened: Callable[[], None] = lambda: None,
               arguments: dict[str, str] | None = None) -> Iterator[tuple[Any, Any, bytes]]:
    """The channel, with each delivery. The delivery is `None` while nothing comes."""
    with connected(host) as connection:
        channel = connection.channel()
        channel.basic_qos(prefetch_count=10)
        opened()
        for delivery, properties, body in channel.consume(queue, arguments=arguments, inactivity_timeout=POLL_SECONDS):
            if delivery:
                inbox.identified(body, properties.message_id)
                inbox.vouched(properties.user_id)
            yield channel, delivery, body
    raise ConnectionError("the broker has cancelled the consumer")


class Amqp(Adapter):
    """Publishes with confirms. A second channel rolls the forbidden messages back."""

    suffix = ""

    def write(self, host: str) -> None:
        with connected(host) as connection:
            confirmed, transacted = connection.channel(), connection.channel()
            confirmed.confirm_delivery()
            transacted.tx_select()
            for message in self.outbox.messages(host, connection.sleep):
                lifetime = str(message.lifetime_seconds * 1000) if message.lifetime_seconds else None
                properties = pika.BasicProperties(delivery_mode=2, expiration=lifetime)
                if message.is_forbidden:
                    self.outbox.refused()
                    transacted.basic_publish("", self.name, message.body, properties)
                    transacted.tx_rollback()
                else:
                    confirmed.basic_publish("", self.name, message.body, properties, mandatory=True)
                    self.outbox.acknowledged()

    def read(self, host: str) -> None:
        for channel, delivery, body in deliveries(host, self.name + self.suffix, self.inbox, self.inbox.opened):
            if delivery:
                self.inbox.got(body)
                channel.basic_ack(delivery.delivery_tag)
                self.inbox.settled(body)
            if not self.inbox.stays(host):
                return


class Stream(Amqp):
    """Reads a stream queue. Each connection starts at the first message, and passes over what earlier connections have got."""

    known: frozenset[bytes] = frozenset()

    def read(self, host: str) -> None:
        got = set()
        try:
            for channel, delivery, body in deliveries(host, self.name, self.inbox, self.inbox.opened, {"x-stream-offset": "first"}):
                if delivery:
                    if body not in self.known:
                        got.add(body)
                        self.inbox.got(body)
                        self.inbox.settled(body)
                    channel.basic_ack(delivery.delivery_tag)
                if not self.inbox.stays(host):
                    return
        finally:
            self.known |= got


class Commit(Amqp):
    """A transaction sends each message and a copy to another queue. The copy of a forbidden one is too large for that queue."""

    def write(self, host: str) -> None:
        with connected(host) as connection:
            channel = None
            for message in self.outbox.messages(host, connection.sleep):
                if not channel:
                    channel = connection.channel()
                    channel.tx_select()
                lifetime = str(message.lifetime_seconds * 1000) if message.lifetime_seconds else None
                channel.basic_publish("", self.name, message.body, pika.BasicProperties(expiration=lifetime), mandatory=True)
                channel.basic_publish("", f"{self.name}-copies", b"too large" if message.is_forbidden else b"")
                if message.is_forbidden:
                    self.outbox.refused()
                    with suppress(ChannelClosedByBroker):
                        channel.tx_commit()
                    channel = None
                else:
                    channel.tx_commit()
                    self.outbox.acknowledged()


class DeadLetter(Amqp):
    """A consumer rejects every message, and the reader takes it from the queue behind the dead-letter exchange."""

    suffix = "-dead"

    def serve(self, host: str) -> None:
        for channel, delivery, _ in deliveries(host, self.name, self.inbox):
            if delivery:
                channel.basic_reject(delivery.delivery_tag, requeue=False)
