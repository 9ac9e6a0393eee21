"""What has to be true of the messages of a run. No I/O."""

from dataclasses import dataclass, field

from harness.history import compare, lost, unexpected


@dataclass
class History:
    """Every message has a body of its own."""

    # The offset of each acknowledged message. `None` if it was hidden at first, and so got another one.
    acknowledged: dict[str, int | None] = field(default_factory=dict)
    # What the RocketMQ consumer got.
    received: set[str] = field(default_factory=set)
    # Bodies and offsets, as the HTTP reader saw them during the run, and as they are at its end.
    followed: list[tuple[str, int]] = field(default_factory=list)
    stored: list[tuple[str, int]] = field(default_factory=list)


def faults(history: History, may_repeat: bool) -> list[str]:
    """One line for each broken rule."""
    log = compare(list(history.acknowledged.items()), history.stored)
    stored = {body for body, _ in history.stored}
    broken = {
        "stored twice": [] if may_repeat else log.doubled,
        "acknowledged and lost": log.lost,
        "not at their acknowledged offset": log.moved,
        "never received by the consumer": lost(stored, history.received),
        "received but not stored": unexpected(stored, history.received),
        "read differently during the run": [body for body, _ in set(history.stored) ^ set(history.followed)],
    }
    return [f"{len(bodies)} messages are {what}, such as {min(bodies)}" for what, bodies in broken.items() if bodies]


def self_test() -> None:
    """Plants a fault for each rule."""
    whole = [("a", 0), ("b", 1)]
    for history, expected in [
        (History({"a": 0, "b": None}, {"a", "b"}, whole, whole), []),
        (History({"a": 0}, {"a"}, [("a", 0), ("a", 1)], [("a", 0), ("a", 1)]), ["stored twice"]),
        (History({"c": 2}, {"a", "b"}, whole, whole), ["lost"]),
        (History({"a": 1}, {"a", "b"}, whole, whole), ["offset"]),
        (History({}, {"a", "c"}, whole, whole), ["never received", "not stored"]),
        (History({}, {"a", "b"}, whole[:1], whole), ["read differently"]),
    ]:
        found = faults(history, may_repeat=False)
        if len(found) != len(expected) or any(part not in line for part, line in zip(expected, found, strict=True)):
            raise AssertionError(f"the rules found {found} instead of {expected}")
