"""A planted bug for each rule. The contract is trusted because it catches them.

`self_test` plants them in histories, before every run. `PLANTS` are events that plant them in a real cluster.
"""

import time
from typing import NamedTuple

from faults.contract import guarantees, history
from faults.contract.events import backlogs, rights, workers
from faults.contract.events.event import NODE_DOWN, Event
from faults.contract.history import History, Span
from faults.contract.machine import BUDGET_BYTES, Faults, Machine
from faults.contract.stage import Stage
from faults.contract.ways.table import WAITING, WAYS

SOUND = "1 sent 1 plain, 2 acknowledged 1, 3 sent 2 plain, 4 acknowledged 2, 5 sent 3 forbidden, 6 refused 3, 7 delivered l#1 a"
WHOLE = f"{SOUND}, 8 settled l#1 8, 9 delivered l#2 b"
# A history, the time of which a person has given up the messages, and the breach that the rules have to find.
HISTORIES = [
    (WHOLE, None, ""),
    (SOUND, None, "not delivered"),
    (SOUND, Span(3, 5), ""),
    (SOUND, Span(0, 3), "not delivered"),
    (f"{WHOLE}, 10 forgotten 0.1 0.2", Span(3, 5), "forgotten"),
    (f"{WHOLE}, 10 forgotten 0.1 0.2", Span(0, 5), ""),
    (f"{WHOLE}, 10 delivered l#3 c", None, "although"),
    (f"{WHOLE}, 10 delivered l#4 c", None, "never sent"),
    (f"{WHOLE}, 10 delivered l#1 a", None, "returned"),
    (f"{WHOLE}, 10 delivered l#2 b", None, ""),
    (f"{WHOLE}, 10 delivered l#2 c", None, "twice"),
    (f"{SOUND}, 6.5 delivered l#2 b", None, "overtook"),
    (f"{WHOLE}, 10 sent 4 brief, 11 acknowledged 4, 15 delivered l#4 c", None, "lifetime"),
    (f"{WHOLE}, 10 sent 4 mortal, 11 acknowledged 4, 12 sent 5 plain, 13 delivered l#5 c", None, "not delivered"),
    (f"{WHOLE}, 10 id l#1 - x, 11 id l#1 - x, 12 id l#2 a y, 13 id l#2 b z", None, ""),
    (f"{WHOLE}, 10 id l#1 -", None, "without an id"),
    (f"{WHOLE}, 10 id l#1 - x, 11 id l#1 - y", None, "changed"),
    (f"{WHOLE}, 10 id l#1 - x, 11 id l#2 - x", None, "of another"),
]


def self_test() -> int:
    """Returns the number of planted bugs; raises AssertionError."""
    for lines, given_up, expected in HISTORIES:
        lane = History("l", lost_messages=[given_up] if given_up else [])
        for at, word, rest in (it.split(" ", 2) for it in lines.split(", ")):
            lane.add(float(at), word, rest)
        found = [it.what for it in guarantees.breaches(WAYS["kafka-transaction"], lane, history.NEVER, [])]
        if len(found) != bool(expected) or expected not in "".join(found):
            raise AssertionError(f"the rules find {found}, and not '{expected}', in: {lines}")
    return sum(bool(it[2]) for it in HISTORIES)


class Plant(NamedTuple):
    """The event has to make this rule wrong for these ways, with each of these words."""

    rule: int
    ways: tuple[str, ...]
    words: tuple[str, ...]
    event: Event


def lose(stage: Stage, node: Machine) -> None:
    """Records vanish, and nobody has given them up."""
    for way in stage.ways:
        node.output("topic", "trim", way.lane(WAITING), "--all", "--yes")


def rewind(stage: Stage, node: Machine) -> None:
    """A group's progress goes back."""
    node.output("group", "seek", WAYS["share-group"].lane(WAITING), "--to", "start")


def forget_counts(stage: Stage, _: Machine) -> None:
    """The counters begin again before anybody has seen them."""
    def restart() -> None:
        stage.cluster.kill()
        stage.whole()

    stage.catch_up()
    stage.expire_and_rest(restart)


def keep_logins(stage: Stage, node: Machine) -> None:
    """A new password leaves the old connections open."""
    def change(_: Stage, node: Machine, user: str) -> None:
        node.web(f"PUT users/{user}", {"password": "another"})

    rights.shut_out((change, rights.restore_password), stage, node)


def waste(stage: Stage, node: Machine) -> None:
    """A node holds too much memory, and one of its threads never sleeps."""
    node.stop()
    node.suffer(Faults(wasted_bytes=BUDGET_BYTES))


def stall(stage: Stage, node: Machine) -> None:
    """One dead node takes a second one along."""
    node.kill()
    stage.others(node)[0].kill()
    stage.go_on("while a node is dead")


def keep_silent(stage: Stage, node: Machine) -> None:
    """The cluster reports good health during a trouble."""
    stage.named(NODE_DOWN, node)


def miscount(stage: Stage, node: Machine) -> None:
    """The count of each backlog lacks one message."""
    def send() -> None:
        now = time.monotonic()
        stage.tell("send", history.PLAIN, 1)
        stage.wait(guarantees.GO_ON, "takes no messages", lambda _, lane: bool(lane.acknowledged(now)), (WAITING,))

    backlogs.compare(stage, node, send)


def republish(stage: Stage, node: Machine) -> None:
    """A message comes again as a new record."""
    lane = stage.clients[0].live
    message = next(it for it in lane.since(0) if it.ids)
    node.web(f"POST topics/{lane.name}/records", {"records": [{"value": f"{lane.name}#{message.number}"}]})


def favour(stage: Stage, node: Machine) -> None:
    """A queue gives all jobs to one of its consumers."""
    workers.compete(stage, node, {"x-single-active-consumer": True})


PLANTS = {it.event.name: it for it in [
    Plant(guarantees.DELIVERED, ("kafka-group", "mqtt-qos1", "amqp091"), ("not delivered",), Event("loss", "", lose)),
    Plant(guarantees.NOT_DELIVERED, ("share-group",), ("returned",), Event("return", "", rewind)),
    Plant(guarantees.COUNTED, ("amqp091",), ("lacks",), Event("uncounted", "", forget_counts)),
    Plant(guarantees.RIGHTS, ("kafka-group", "mqtt-qos1", "amqp091", "imported-hash"), ("reader", "writer"),
          rights.event("leak", "", keep_logins)),
    Plant(guarantees.BOUNDED, ("http",), ("MiB", "of a core"), Event("waste", "", waste)),
    Plant(guarantees.GO_ON, ("http", "stomp"), ("takes no messages",), Event("stall", "", stall)),
    Plant(guarantees.NAMED, ("http",), ("status", "health", "metrics"), Event("silence", "", keep_silent)),
    Plant(guarantees.AGREES, ("kafka-group", "share-group", "mqtt-qos1", "mqtt-share", "amqp091"), ("has received",),
          Event("miscount", "", miscount, counts_backlogs=True)),
    Plant(guarantees.KEEPS_ID, ("amqp091",), ("changed",), Event("new-id", "", republish)),
    Plant(guarantees.EVEN, ("amqp091",), ("unevenly",), Event("favourite", "", favour, has_workers=True)),
]}
