"""The rules, and the checks of a lane's history and of a count against them. No I/O."""

from collections.abc import Iterator
from typing import Any, NamedTuple

from faults.contract import history
from faults.contract.history import History, Message, Span
from faults.contract.ways.table import LIFETIME_SECONDS, Way

DELIVERED, NOT_DELIVERED, COUNTED, RIGHTS, BOUNDED, GO_ON, NAMED, AGREES, KEEPS_ID, EVEN = range(1, 11)
RULES = {
    DELIVERED: "An acknowledged message is delivered, unless an operator discards it. Messages that are acknowledged after the "
               "operator's action are always delivered.",
    NOT_DELIVERED: "A message that was refused or rolled back is never delivered. A message that its consumer has acknowledged is not "
                   "redelivered. Duplicates and reordering occur only where the protocol allows them.",
    COUNTED: "The broker counts each message that it drops because of a TTL, a length limit or retention, with the reason.",
    RIGHTS: "No user reads or changes what the ACLs deny. A user without permissions cannot use up the resources of other users.",
    BOUNDED: "Memory stays within the configured limits, and an idle cluster uses no CPU time.",
    GO_ON: "Clients that an event does not involve keep working.",
    NAMED: "Status, health and metrics report a fault while it lasts.",
    AGREES: "The backlog that Walser reports for a consumer equals what that consumer then receives.",
    KEEPS_ID: "Every delivered message has a unique id, which stays the same when the message is redelivered.",
    EVEN: "Consumers that compete for messages share them evenly, whichever nodes they connect to, unless keys, priorities or a "
          "single active consumer decide. The busiest of three equal workers gets at most 40 % of the jobs.",
}
BUSIEST_SHARE_MAX = 0.4


def unevenness(shares: list[int], jobs: int) -> str:
    """What is wrong if three workers have taken so many of the jobs. Empty if nothing is."""
    if sum(shares) < jobs:
        return f"the workers have taken only {shares} of {jobs} jobs"
    return f"the workers share the jobs unevenly, as {shares}" if max(shares) > BUSIEST_SHARE_MAX * jobs else ""


class Count(NamedTuple):
    """What waits for a reader or is in flight. `messages` is `None` if the broker does not know."""

    messages: int | None
    is_estimate: bool

    def fits(self, received: int) -> bool:
        """Whether the reader may receive so many. An estimate is an upper bound."""
        return self.messages is not None and (received <= self.messages if self.is_estimate else received == self.messages)

    def __str__(self) -> str:
        return "unknown" if self.messages is None else "~" * self.is_estimate + str(self.messages)


def count_of(rows: list[dict[str, Any]]) -> Count:
    """Adds up a reader's rows of `walser backlog`. A reader without rows has no backlog."""
    is_known = all(it["waiting"] is not None for it in rows)
    return Count(sum(it["waiting"] + (it["in_flight"] or 0) for it in rows) if is_known else None, any(it["estimated"] for it in rows))


class Breach(NamedTuple):
    """`what` completes the sentence "these messages ..."."""

    rule: int
    what: str
    message: str


def lost(message: Message) -> Breach:
    """The breach of a message that is still owed in the end."""
    return Breach(DELIVERED, "were acknowledged and not delivered", f"#{message.number}")


def owed(lane: History, until: float) -> list[Message]:
    """The messages that were acknowledged before `until`, and that the broker still has to deliver."""
    found, overtaken = [], history.NEVER
    for message in lane.since(0):
        if message.deliveries:
            overtaken = min(overtaken, message.deliveries[0].at)
        elif message.outcome == history.ACKNOWLEDGED and message.answered < until and message.kind != history.BRIEF:
            # A message may expire if its reader got nothing newer during its lifetime.
            has_expired = message.kind == history.MORTAL and message.sent + LIFETIME_SECONDS < overtaken < history.NEVER
            # The first parts of a message are acknowledged before the whole.
            stored = message.sent if message.parts > 1 else message.answered
            if not has_expired and not _within(lane.lost_messages, stored, message.answered):
                found.append(message)
    return found[::-1]


def breaches(way: Way, lane: History, until: float, troubles: list[Span]) -> Iterator[Breach]:
    """All that is wrong in a lane whose reader had the time to get what was acknowledged before `until`."""
    for message in owed(lane, until):
        yield lost(message)
    for body in lane.strangers:
        yield Breach(NOT_DELIVERED, "were delivered and never sent", body)
    for span in lane.forgotten:
        if not _within(lane.lost_messages, *span):
            yield Breach(DELIVERED, "needed a consent that was acknowledged and forgotten", f"{span.end:.1f}")
    yield from _wrong_ids(lane)
    given_up, latest = lane.lost_messages + lane.lost_progress, 0.0
    for message in reversed(lane.since(0)):
        if not message.deliveries:
            continue
        name, first = f"#{message.number}", message.deliveries[0].at
        if message.outcome == history.REFUSED and not _within(lane.lost_messages, message.sent, message.answered):
            yield Breach(NOT_DELIVERED, f"were delivered although they were {way.forbidden}", name)
        if message.kind == history.BRIEF:
            yield Breach(NOT_DELIVERED, "were delivered after their lifetime", name)
        done = message.settled.end if message.settled else first + way.settle_seconds
        if _within(given_up, message.sent, done):
            continue
        copies = [it.copy for it in message.deliveries]
        if way.is_once and len(copies) > 1 and (len(set(copies)) > 1 or "-" in copies):
            yield Breach(NOT_DELIVERED, "came twice", name)
        elif _has_returned(way, message, troubles):
            yield Breach(NOT_DELIVERED, "returned after they were settled", name)
        if way.is_ordered and message.outcome == history.ACKNOWLEDGED:
            if first < latest:
                yield Breach(NOT_DELIVERED, "overtook an earlier one", name)
            latest = first


def _wrong_ids(lane: History) -> Iterator[Breach]:
    owners: dict[str, int] = {}
    for message in reversed(lane.since(0)):
        name, ids = f"#{message.number}", set(message.ids)
        # A delayed message gets its place, and with that its id, when it is due.
        stored = max([message.answered, *(it.at for it in message.deliveries[:1])])
        if not all(seen for _, seen in ids):
            yield Breach(KEEPS_ID, "came without an id", name)
        elif len(ids) > len({copy for copy, _ in ids}) and not _within(lane.lost_messages, message.sent, stored):
            yield Breach(KEEPS_ID, "changed their id", name)
        elif any(owners.setdefault(seen, message.number) != message.number for _, seen in ids):
            yield Breach(KEEPS_ID, "had the id of another", name)


def _has_returned(way: Way, message: Message, troubles: list[Span]) -> bool:
    settled = message.settled
    if settled is None or len(message.deliveries) < 2:
        return False
    # A failing node may take a settlement along that it has not confirmed.
    if way.settle_seconds and _within(troubles, *settled):
        return False
    before = {it.copy for it in message.deliveries if it.at <= settled.begin}
    return any(it.at > settled.end and it.copy in before for it in message.deliveries)


def _within(spans: list[Span], begin: float, end: float) -> bool:
    return any(it.meets(begin, end) for it in spans)
