"""The list of portable scenarios, and the names and pika connections of one of them."""

import itertools
import socket
import ssl
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any

import pika
from pika.exceptions import AMQPError, ChannelClosedByBroker, ConnectionClosedByBroker

from harness.lab import PATIENCE_SECONDS, expect

# A whole scenario has PATIENCE_SECONDS. One wait has less, so that it can say what it has missed.
WAIT_SECONDS = PATIENCE_SECONDS / 2
# How long nothing has to arrive to count as nothing.
QUIET_SECONDS = 0.4
Channel = Any


@dataclass
class Message:
    """A delivery, or the answer to a get."""

    method: Any
    properties: Any
    body: bytes

    @property
    def tag(self) -> int:
        """Its delivery tag."""
        return int(self.method.delivery_tag)

    @property
    def headers(self) -> dict[str, Any]:
        """Its headers, if any."""
        return self.properties.headers or {}


def texts(messages: list[Message]) -> str:
    """The bodies, with spaces between them."""
    return " ".join(it.body.decode(errors="replace") for it in messages)


def extensions(arguments: dict[str, Any]) -> dict[str, Any]:
    """Spells `max_length` as `x-max-length`."""
    return {f"x-{name.replace('_', '-')}": value for name, value in arguments.items()}


def becomes(what: str, probe: Callable[[], object], wanted: object) -> None:
    """Waits until a probe returns a value."""
    end = time.monotonic() + WAIT_SECONDS
    while (found := probe()) != wanted and time.monotonic() < end:
        time.sleep(0.05)
    expect(what, found, wanted)


def pump(channel: Channel, is_done: Callable[[], object], seconds: float = WAIT_SECONDS) -> None:
    """Runs the callbacks of a connection until a condition holds or the time is over."""
    end = time.monotonic() + seconds
    while not is_done() and time.monotonic() < end:
        channel.connection.process_data_events(0.05)


@contextmanager
def closes(what: str, code: int, text: str | None = None) -> Iterator[None]:
    """The broker has to close the `channel` or the `connection` within the block."""
    found: tuple[object, ...] = ("no error",)
    try:
        yield
    except (ChannelClosedByBroker, ConnectionClosedByBroker) as error:
        found = ("channel" if isinstance(error, ChannelClosedByBroker) else "connection", error.reply_code, error.reply_text)
    wanted = (what, code) if text is None else (what, code, text)
    expect("the close", found[:len(wanted)] if found[:2] == wanted[:2] else found, wanted)


class Consumer:
    """Collects the deliveries of one consumer."""

    def __init__(self, channel: Channel, queue: str, **options: Any) -> None:
        self.channel = channel
        self.waiting: list[Message] = []
        self.tag = channel.basic_consume(queue, lambda _, *parts: self.waiting.append(Message(*parts)), **options)

    def take(self, count: int) -> list[Message]:
        """The next deliveries."""
        pump(self.channel, lambda: len(self.waiting) >= count)
        taken, self.waiting = self.waiting[:count], self.waiting[count:]
        expect(f"the number of deliveries ({texts(taken):.60})", len(taken), count)
        return taken

    def gets(self, bodies: str) -> list[Message]:
        """The next deliveries, which must have these bodies."""
        taken = self.take(len(bodies.split()))
        expect("deliveries", texts(taken), bodies)
        return taken

    def is_quiet(self) -> None:
        """Nothing more arrives."""
        pump(self.channel, lambda: self.waiting, QUIET_SECONDS)
        expect("further deliveries", [it.body for it in self.waiting], [])


class Scene:
    """The names and the connections of one scenario. Its connections go to the nodes in turn."""

    def __init__(self, title: str, ports: list[int], cleanup: ExitStack) -> None:
        self.title, self.cleanup, self.ports = title.replace("_", "-"), cleanup, itertools.cycle(ports)
        self.sockets: list[socket.socket] = []
        self.is_late = False

    def name(self, suffix: str = "q") -> str:
        """A name that no other scenario uses."""
        return f"{self.title}-{suffix}"

    def connect(self, login: tuple[str, str] = ("guest", "guest"), tls: ssl.SSLContext | None = None, **options: Any) -> Any:
        """A connection to the next node."""
        connection = pika.BlockingConnection(pika.ConnectionParameters(
            "127.0.0.1", next(self.ports), credentials=pika.PlainCredentials(*login),
            ssl_options=tls and pika.SSLOptions(tls, "127.0.0.1"), **options))
        self.sockets.append(connection._impl._transport._sock)

        def close() -> None:
            # An error that left this function would replace the failure of the scenario.
            with suppress(AMQPError):
                if connection.is_open:
                    connection.close()

        self.cleanup.callback(close)
        return connection

    def channel(self, is_confirmed: bool = False, **options: Any) -> Channel:
        """A channel on a new connection."""
        channel = self.connect(**options).channel()
        if is_confirmed:
            channel.confirm_delivery()
        return channel

    @cached_property
    def admin(self) -> Channel:
        """The channel that declares."""
        return self.channel()

    @cached_property
    def sender(self) -> Channel:
        """The channel that publishes with confirms."""
        return self.channel(is_confirmed=True)

    def queue(self, suffix: str = "q", **arguments: Any) -> str:
        """Declares a durable queue."""
        self.admin.queue_declare(self.name(suffix), durable=True, arguments=extensions(arguments))
        return self.name(suffix)

    def exchange(self, kind: str = "direct", suffix: str = "x", **options: Any) -> str:
        """Declares a durable exchange."""
        self.admin.exchange_declare(self.name(suffix), kind, durable=True, **options)
        return self.name(suffix)

    def bound(self, exchange: str, key: str = "", suffix: str = "q", arguments: dict[str, Any] | None = None) -> str:
        """Declares a queue and binds it."""
        self.admin.queue_bind(self.queue(suffix), exchange, key, arguments)
        return self.name(suffix)

    def filled(self, bodies: str, **arguments: Any) -> str:
        """Declares a queue with messages."""
        self.send(self.queue(**arguments), bodies)
        return self.name()

    def send(self, key: str, bodies: str, exchange: str = "", **properties: Any) -> None:
        """Publishes each word, and waits for its confirm."""
        for body in bodies.split():
            self.sender.basic_publish(exchange, key, body.encode(), pika.BasicProperties(**properties))

    def consumer(self, queue: str, prefetch: int = 0, **options: Any) -> Consumer:
        """A consumer on a new connection."""
        channel = self.channel()
        channel.basic_qos(prefetch_count=prefetch)
        return Consumer(channel, queue, **options)

    def get(self, channel: Channel, queue: str, auto_ack: bool = False) -> Message:
        """The next message of a queue, as soon as it has one."""
        end = time.monotonic() + WAIT_SECONDS
        while (parts := channel.basic_get(queue, auto_ack))[0] is None:
            expect(f"whether a get on {queue} finds a message in time", time.monotonic() < end, True)
            time.sleep(0.05)
        return Message(*parts)

    def counts(self, queue: str) -> tuple[int, int]:
        """The numbers of ready messages and of consumers."""
        answer = self.admin.queue_declare(queue, passive=True).method
        return answer.message_count, answer.consumer_count

    def has(self, queue: str, ready: int, consumers: int = 0) -> None:
        """Waits for these counts."""
        becomes(f"the ready messages and consumers of {queue}", lambda: self.counts(queue), (ready, consumers))

    def holds(self, queue: str, bodies: str) -> list[Message]:
        """Empties a queue, which must come to hold exactly these messages."""
        end, found = time.monotonic() + WAIT_SECONDS, []
        while self.counts(queue)[0] < len(bodies.split()) and time.monotonic() < end:
            time.sleep(0.05)
        while (parts := self.admin.basic_get(queue, auto_ack=True))[0]:
            found.append(Message(*parts))
        expect(f"the messages of {queue}", texts(found).split(), bodies.split())
        return found

    def exists(self, kind: str, name: str) -> bool:
        """Whether there is a `queue` or an `exchange` of this name."""
        channel = self.admin.connection.channel()
        try:
            getattr(channel, f"{kind}_declare")(name, passive=True)
        except ChannelClosedByBroker as error:
            return bool(error.reply_code != 404)
        channel.close()
        return True

    def goes(self, kind: str, name: str) -> None:
        """Waits until a `queue` or an `exchange` is deleted."""
        becomes(f"whether the {kind} {name} exists", lambda: self.exists(kind, name), False)

    def cut(self) -> None:
        """Ends all connections without a word. This also wakes a call of pika, which has no timeout."""
        self.is_late = True
        for it in self.sockets:
            with suppress(OSError):
                it.shutdown(socket.SHUT_RDWR)


Check = Callable[[Scene], None]
ALL: list[Check] = []


def scenario(check: Check) -> Check:
    """Registers a scenario. Its docstring goes into the page of results."""
    ALL.append(check)
    return check


def play(check: Check, ports: list[int], cleanup: ExitStack, title: str = "", seconds: float = PATIENCE_SECONDS) -> None:
    """Runs a scenario within its time. A failure names the line."""
    scene = Scene(title or check.__name__, ports, cleanup)
    timer = threading.Timer(seconds, scene.cut)
    timer.start()
    cleanup.callback(timer.cancel)
    try:
        check(scene)
    except Exception as error:
        frames = [it for it in traceback.extract_tb(error.__traceback__) if it.name == check.__name__]
        place = f"{Path(frames[0].filename).name}:{frames[0].lineno}: " if frames else ""
        what = "no answer in time" if scene.is_late else str(error) if isinstance(error, RuntimeError) else f"unexpected {error!r:.300}"
        raise RuntimeError(place + what) from error
