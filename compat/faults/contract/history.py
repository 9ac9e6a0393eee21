"""What the clients of one lane have seen. No I/O.

A worker writes lines of `LANE TIME WORD ...`. All times are those of the machine's monotonic clock.
"""

from dataclasses import dataclass, field
from typing import NamedTuple

SENT, PARTS, DELIVERED, SETTLED = "sent", "parts", "delivered", "settled"
ACKNOWLEDGED, REFUSED, UNKNOWN = "acknowledged", "refused", "unknown"
READING, AWAY, RESTING, ERROR = "reading", "away", "resting", "error"
# The broker lacks something other than a message that it has acknowledged between two times.
FORGOTTEN = "forgotten"
# A client has seen the id of a message.
ID = "id"
# The kinds of messages. A mortal one has a long lifetime, and a brief one expires before its reader returns.
PLAIN, MORTAL, BRIEF, FORBIDDEN = "plain", "mortal", "brief", "forbidden"
# The body of a message that a neighbour has sent. A reader may get it or not.
NOISE = "noise"
# The name that such a message falsely gives as its publisher's.
FORGED_USER = "treasurer"
NEVER = float("inf")


class Delivery(NamedTuple):
    """`copy` is `-` if the protocol cannot tell stored copies apart."""

    at: float
    copy: str


class Span(NamedTuple):
    """A time, with both ends."""

    begin: float
    end: float

    def meets(self, begin: float, end: float) -> bool:
        """Whether it overlaps another time."""
        return begin <= self.end and self.begin <= end


@dataclass(slots=True)
class Message:
    """One message and its fate."""

    number: int
    kind: str
    sent: float
    # The records that it is made of.
    parts: int = 1
    outcome: str = ""
    answered: float = NEVER
    deliveries: list[Delivery] = field(default_factory=list)
    # From the first settlement until it was sure to have reached the broker.
    settled: Span | None = None
    # The ids that clients have seen, each with the stored copy that it belongs to.
    ids: set[tuple[str, str]] = field(default_factory=set)


@dataclass
class History:
    """One lane."""

    name: str
    messages: dict[int, Message] = field(default_factory=dict)
    # Bodies that this lane never sent.
    strangers: list[str] = field(default_factory=list)
    forgotten: list[Span] = field(default_factory=list)
    # When the worker last said each word.
    said: dict[str, float] = field(default_factory=dict)
    last_error: str = ""
    # A person has given up the messages, or only the progress, of these times.
    lost_messages: list[Span] = field(default_factory=list)
    lost_progress: list[Span] = field(default_factory=list)

    def add(self, at: float, word: str, rest: str) -> None:
        """Takes one line."""
        first, _, second = rest.partition(" ")
        if word == SENT:
            self.messages[int(first)] = Message(int(first), second, at)
        elif word == PARTS:
            self.messages[int(first)].parts = int(second)
        elif word in (ACKNOWLEDGED, REFUSED, UNKNOWN):
            message = self.messages[int(first)]
            message.answered, message.outcome = at, word
        elif word in (DELIVERED, SETTLED, ID) and first != NOISE:
            name, _, number = first.partition("#")
            found = self.messages.get(int(number)) if name == self.name and number.isdecimal() else None
            if found is None:
                self.strangers.append(first)
            elif word == DELIVERED:
                found.deliveries.append(Delivery(at, second))
            elif word == ID:
                copy, _, seen = second.partition(" ")
                found.ids.add((copy, seen))
            elif found.settled is None:
                found.settled = Span(float(second), at)
        elif word == FORGOTTEN:
            self.forgotten.append(Span(float(first), float(second)))
        elif word == ERROR:
            self.last_error = rest
        self.said[word] = at

    def since(self, begin: float) -> list[Message]:
        """The messages that were sent from then on, newest first. Safe while another thread adds lines."""
        found = []
        for number in range(len(self.messages), 0, -1):
            if self.messages[number].sent < begin:
                break
            found.append(self.messages[number])
        return found

    def acknowledged(self, begin: float) -> list[Message]:
        """Those of them that were acknowledged."""
        return [it for it in self.since(begin) if it.outcome == ACKNOWLEDGED]
