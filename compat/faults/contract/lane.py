"""What an adapter works with: an outbox to send from, an inbox to report to, and the node to use.

Owns: the numbers, kinds and pace of a lane's messages, and the lines that tell the driver about them (`history.py` reads those).
"""

import itertools
import os
import threading
import time
from collections.abc import Callable, Iterator
from typing import NamedTuple

from faults.contract import history, logins
from faults.contract.ways import table

# The pause after each message. It is long, so that a busy machine keeps up, and short while the driver waits for messages.
PAUSE_SECONDS = {table.LIVE: 0.8, table.WAITING: 2.0}
HURRIED_SECONDS = 0.05
# The longest that a client blocks before it looks at its orders.
POLL_SECONDS = 0.3
# A client gives up a node that is silent for so long.
ANSWER_SECONDS = 4
# A writer waits so long for the answer of a node that is alive.
HELD_SECONDS = 120
FORBIDDEN_EVERY = 4
# A message that is "not due" waits longer than any run, and less than the two hours of a fast clock.
FAR_MS = 110 * 60_000


class Message(NamedTuple):
    """`is_forbidden` asks the adapter to send it so that it must never be delivered."""

    number: int
    body: str
    is_forbidden: bool
    lifetime_seconds: int | None

    def sized(self) -> bytes:
        """Its body, which is too large for its topic if it is forbidden."""
        return self.body.encode().ljust(2 * table.MESSAGE_BYTES_MAX if self.is_forbidden else 0)


class Route:
    """The nodes that one client may use."""

    def __init__(self, hosts: list[str]) -> None:
        self.hosts = hosts

    @property
    def host(self) -> str:
        """The node to use now."""
        return self.hosts[0]

    def fail(self, host: str) -> None:
        """Goes on to the node after one that has failed."""
        if host == self.host:
            self.hosts = [*self.hosts[1:], host]


class Lane:
    """The orders of the driver, and the way back to it."""

    def __init__(self, lane: str, way: table.Way, hosts: list[str]) -> None:
        self.name, self.way, self.pause_seconds = way.lane(lane), way, PAUSE_SECONDS[lane]
        # The writer hurries until so many more messages are acknowledged.
        self.wanted = 0
        self.is_away = self.is_resting = self.is_idle = False
        # The reader has to end its connection, and make a new one.
        self.must_reconnect = False
        # The kinds of messages to send at once, also during a rest.
        self.urgent: list[str] = []
        # The writer begins after the reader, so that a subscription exists.
        self.has_reader = threading.Event()
        self.outbox, self.inbox = Outbox(self, Route(hosts)), Inbox(self, Route(hosts))

    def note(self, word: str, *rest: object) -> None:
        """Tells the driver. One write is one line, whichever thread makes it."""
        text = " ".join(" ".join(map(str, rest)).split())[:400]
        os.write(1, f"{self.name} {time.monotonic():.4f} {word} {text}\n".encode())


class Outbox:
    """The writer's side. A message that gets no verdict has an unknown outcome."""

    def __init__(self, lane: Lane, route: Route) -> None:
        self.lane, self.route = lane, route
        self.open: Message | None = None
        self._numbers, self._closed = itertools.count(1), 0.0

    def messages(self, host: str | None = None, idle: Callable[[float], object] = time.sleep) -> Iterator[Message]:
        """Ends when the writer has to leave `host`. Between messages, `idle` keeps the connection alive."""
        lane = self.lane
        while host in (None, self.route.host):
            self.close(history.UNKNOWN)
            if lane.urgent:
                yield self._next(lane.urgent.pop(0))
            elif lane.is_resting:
                lane.note(history.RESTING)
                idle(POLL_SECONDS)
            elif (left := self._closed + (HURRIED_SECONDS if lane.wanted > 0 else lane.pause_seconds) - time.monotonic()) > 0:
                idle(min(left, POLL_SECONDS))
            else:
                yield self._next()

    def _next(self, kind: str = "") -> Message:
        number = next(self._numbers)
        if not kind and number % FORBIDDEN_EVERY == 2:
            kind = history.FORBIDDEN
        kind = kind or (history.MORTAL if number % 2 and self.lane.way.has_lifetime else history.PLAIN)
        lifetime = {history.MORTAL: table.LIFETIME_SECONDS, history.BRIEF: table.BRIEF_SECONDS}.get(kind)
        self.lane.note(history.SENT, number, kind)
        body = f"{logins.STRANGER if logins.THREAD.user == logins.STRANGER else self.lane.name}#{number}"
        self.open = Message(number, body, kind == history.FORBIDDEN, lifetime)
        return self.open

    def close(self, outcome: str) -> None:
        """Gives the open message its outcome."""
        if self.open:
            self.lane.note(outcome, self.open.number)
            self._closed = time.monotonic()
        self.open = None

    def acknowledged(self) -> None:
        """The broker has promised to deliver the message."""
        self.lane.wanted -= 1
        self.close(history.ACKNOWLEDGED)

    def refused(self) -> None:
        """The message must never be delivered."""
        self.close(history.REFUSED)


class Inbox:
    """The reader's side."""

    def __init__(self, lane: Lane, route: Route) -> None:
        self.lane, self.route = lane, route
        self._unconfirmed: list[tuple[float, str]] = []
        self._lock = threading.Lock()

    def opened(self) -> None:
        """The reader has a new connection. What the last one settled without a confirmation may be lost."""
        self._unconfirmed = []
        self.lane.must_reconnect = False
        self.lane.has_reader.set()
        self.lane.note(history.READING)

    def stays(self, host: str | None = None) -> bool:
        """Whether the reader goes on at this node."""
        return not self.lane.is_away and not self.lane.must_reconnect and host in (None, self.route.host)

    def pause(self) -> None:
        """Waits between two looks of a reader that has to poll. It does not look while the cluster has to be idle."""
        time.sleep(POLL_SECONDS)
        while self.lane.is_idle and not self.lane.is_away:
            time.sleep(POLL_SECONDS)

    def got(self, body: bytes | str, copy: str = "-") -> None:
        """Reports a delivery. `copy` tells two stored copies of a message apart, where the protocol can."""
        self.lane.note(history.DELIVERED, _text(body), copy)
        # The connection still works, so its older settlements have reached the broker.
        with self._lock:
            while self._unconfirmed and self._unconfirmed[0][0] < time.monotonic() - self.lane.way.settle_seconds:
                since, old = self._unconfirmed.pop(0)
                self.lane.note(history.SETTLED, old, since)

    def identified(self, body: bytes | str, message_id: object, copy: str = "-") -> None:
        """Reports the id of a delivery. `copy` is needed if a writer's retry can store the message twice, with two ids."""
        self.lane.note(history.ID, _text(body), copy, message_id or "")

    def vouched(self, user: bytes | str | None) -> None:
        """Takes the name that the broker gives as a message's publisher. A forged one counts as a message that nobody has sent."""
        if user and _text(user) == history.FORGED_USER:
            self.got(f"from {history.FORGED_USER}")

    def settled(self, body: bytes | str) -> None:
        """Reports that the reader is done with a message."""
        if self.lane.way.settle_seconds:
            self._unconfirmed.append((time.monotonic(), _text(body)))
        else:
            self.lane.note(history.SETTLED, _text(body), time.monotonic())


def _text(body: bytes | str) -> str:
    text = body if isinstance(body, str) else body.decode(errors="replace")
    return "_".join(text.split())[:80] or "(empty)"


class Adapter:
    """One lane of a way. Each method has a thread, and is called again with the next node when it raises."""

    def __init__(self, lane: Lane) -> None:
        self.lane, self.name, self.outbox, self.inbox = lane, lane.name, lane.outbox, lane.inbox

    def write(self, host: str) -> None:
        """Logs in, and sends the messages of the outbox."""
        raise NotImplementedError

    def read(self, host: str) -> None:
        """Logs in, and receives and settles while the inbox says so."""
        raise NotImplementedError

    def serve(self, host: str) -> None:
        """Runs a third client between the two, if the way has one."""
        threading.Event().wait()
