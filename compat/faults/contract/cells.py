"""The verdict on one event: a cell for each way and rule. No I/O."""

from typing import NamedTuple

from faults.contract import guarantees
from faults.contract.events.event import Event
from faults.contract.stage import Stage
from faults.contract.ways.table import CREWS, Way

RIGHT, WRONG, EXEMPT = "right", "wrong", "does not apply"
NO_RIGHTS = "The event denies nothing."
NO_LIFETIME = "The way gives a waiting message no lifetime, and the event drops none that it has to count."
NOT_QUIET = "The event has no quiet moment with a backlog."
NO_BACKLOG = {
    "amqp-stream": "A consumer of a stream queue keeps its own position, so the broker has no backlog for it.",
    "http": "An HTTP reader keeps its own position, so the broker has no backlog for it.",
    "retained": "A retained message waits for no particular reader.",
    "stored-event": "A NATS subscription keeps no progress, and ends with its connection.",
    "schema": "A schema waits for no particular reader.",
}
NO_ID = {
    "mqtt": "MQTT has no field for an id. A publisher can send one as a user property.",
    **dict.fromkeys(("actor", "notice", "schema", "lines"), "The way has a position or a name of its own, which rule 2 checks."),
}
NO_WORKERS = "The event has no consumers that compete."
NO_COMPETITION = "The way has no consumers that compete for single messages, or another way stands for them."
BY_PARTITION = "Each partition has one consumer, which the group's assignor chooses."
NOT_COMPETING = {
    "kafka-group": BY_PARTITION,
    "remoting": f"{BY_PARTITION} Walser does not support POP consumption.",
    "http": "Each HTTP reader gets all records, and keeps its own position.",
}


class Cell(NamedTuple):
    """`why` is empty if it is right."""

    event: str
    way: str
    rule: int
    verdict: str
    why: str = ""


def _no_competition(way: Way) -> str:
    return "" if any(it.way == way.name for it in CREWS.values()) else NOT_COMPETING.get(way.name, NO_COMPETITION)


def exemption(event: Event, way: Way, rule: int) -> str:
    """Why a rule that was not tried does not apply. Empty if it does."""
    reasons = {guarantees.RIGHTS: NO_RIGHTS, guarantees.NAMED: event.no_trouble,
               guarantees.COUNTED: "" if way.has_lifetime else NO_LIFETIME,
               guarantees.AGREES: NO_BACKLOG.get(way.name, "" if event.counts_backlogs else NOT_QUIET),
               guarantees.KEEPS_ID: NO_ID.get(way.name, NO_ID.get(way.protocol, "")),
               guarantees.EVEN: _no_competition(way) or ("" if event.has_workers else NO_WORKERS)}
    return reasons.get(rule, "")


def of(stage: Stage, event: Event, failure: str) -> list[Cell]:
    """A cell that applies and was not tried is wrong. `failure` says why the event did not reach its end."""
    def cell(way: Way, rule: int) -> Cell:
        if found := stage.wrong.get((way.name, rule)):
            return Cell(event.name, way.name, rule, WRONG, "; ".join(dict.fromkeys(found)))
        if (way.name, rule) in stage.tried and not (failure and rule == guarantees.GO_ON):
            return Cell(event.name, way.name, rule, RIGHT)
        if reason := exemption(event, way, rule):
            return Cell(event.name, way.name, rule, EXEMPT, reason)
        return Cell(event.name, way.name, rule, WRONG, failure or "the way had nothing to try the rule on")

    return [cell(way, rule) for way in stage.ways for rule in guarantees.RULES]


def complaints(cells: list[Cell]) -> list[str]:
    """A line for each thing that is wrong, with its ways."""
    ways: dict[tuple[str, int, str], list[str]] = {}
    for cell in cells:
        if cell.verdict == WRONG:
            ways.setdefault((cell.event, cell.rule, cell.why), []).append(cell.way)
    count = len({it.way for it in cells})
    return [f"{event}, rule {rule}, {'all ways' if len(names) == count > 1 else ' '.join(names)}: {why}"
            for (event, rule, why), names in sorted(ways.items())]
