"""A client of AMQP 0-9-1 that notes what a broker sends, in a form that two brokers can share."""

import zlib
from dataclasses import dataclass
from typing import Any

from pika import spec
from wire import FRAME_MAX, Message, Wire


@dataclass(order=True)
class Delivery:
    """An unsettled delivery. Both brokers share this order, but not always the tags."""

    number: int
    queue: str
    taker: str
    tag: int


class Client:
    """A connection with one channel, which has the highest number that the connection allows.

    It removes each message that arrives from `returned`, which all clients of a program share.
    """

    def __init__(self, port: int, prefix: str, returned: dict[int, str]) -> None:
        self.port = port
        self.prefix = prefix
        self.returned = returned
        self.seen: list[tuple[str, object]] = []
        self.wire: Wire | None = None
        self.frame_max = FRAME_MAX
        self.channel = 1
        self.heartbeat = 0
        self.forget_channel()

    def forget_channel(self) -> None:
        """Resets all that ends with a channel."""
        # The queue of each consumer's tag.
        self.consumers: dict[str, str] = {}
        # A taker is a consumer's tag, or "get".
        self.no_ack_takers: set[str] = set()
        self.held: list[Delivery] = []
        self.last_settled: Delivery | None = None
        self.shared_prefetch = 0
        self.in_transaction = False
        self.uncommitted: list[Delivery] = []
        self.has_published = False
        # The queue of the last message.
        self.published_to = ""

    def line(self) -> Wire:
        """The connection, with its channel open."""
        if not (self.wire and self.wire.is_open):
            self.wire = Wire(self.port, self.notice)
            self.wire.open(self.frame_max, self.channel, self.heartbeat)
        if self.channel not in self.wire.channels:
            self.forget_channel()
            self.wire.call(self.channel, spec.Channel.Open())
        return self.wire

    def call(self, request: Any, before: bytes = b"") -> Any:
        """Returns the answer, or None after a close."""
        return self.line().call(self.channel, request, before)

    def drop(self) -> None:
        """Closes the socket."""
        if self.wire:
            self.wire.drop()

    def notice(self, event: Any) -> None:
        """Notes what the broker has sent by itself."""
        if isinstance(event, Message):
            self.note_message(event)
        elif isinstance(event, spec.Basic.Cancel):
            self.consumers.pop(event.consumer_tag, None)
            self.seen.append((event.consumer_tag, "cancelled"))
        elif isinstance(event, (spec.Channel.Close, spec.Connection.Close)):
            self.seen.append((event.NAME, event.reply_code))
            self.forget_channel()
        else:
            self.seen.append(("socket", event or "ended by the broker"))
            self.forget_channel()

    def note_message(self, message: Message) -> None:
        """Notes a delivery."""
        taker = getattr(message.method, "consumer_tag", "get")
        number = int(message.properties.correlation_id or -1)
        self.returned.pop(number, None)
        if taker not in self.no_ack_takers:
            queue = message.method.routing_key.removeprefix(self.prefix)
            self.held.append(Delivery(number, queue, taker, message.method.delivery_tag))

        shown = {"message": number, "redelivered": message.method.redelivered, "priority": message.properties.priority}
        if padding := (message.properties.headers or {}).get("padding"):
            shown["padding"] = len(padding)
        if message.body != str(number).encode():
            shown["body"] = len(message.body), zlib.crc32(message.body)
        if message.frame_bytes_max > self.frame_max:
            shown["passes frame_max"] = True
        self.seen.append((taker, shown))
