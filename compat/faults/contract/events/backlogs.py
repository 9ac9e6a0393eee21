"""The event for rule 8: an operator reads `walser backlog` at a quiet moment, and then the readers return."""

import json
import time
from collections.abc import Callable
from contextlib import ExitStack
from typing import NamedTuple

from faults.contract import guarantees, history, outside
from faults.contract.clients import Clients
from faults.contract.events.event import Event
from faults.contract.guarantees import Count
from faults.contract.machine import HOOK, Machine
from faults.contract.stage import SHOW_SHARE, Stage
from faults.contract.ways.table import WAITING

# The kind and the name of each way's reader in `walser backlog`. The braces stand for the lane.
ROWS = {
    **dict.fromkeys(["kafka-group", "kafka-transaction", "delayed", "dead-letter", "remoting", "bulk", "lines"], ("group", "{}")),
    **dict.fromkeys(["share-group", "rocketmq"], ("share-group", "{}")),
    **dict.fromkeys(["mqtt-qos1", "mqtt-qos2"], ("mqtt-session", "{}-reader")),
    "mqtt-share": ("mqtt-share", "$share/workers/{}/#"),
    **dict.fromkeys(["amqp091", "amqp-commit", "amqp10", "stomp"], ("queue", "{}")),
    "queue-letter": ("queue", "{}-dead"),
    "jetstream": ("jetstream", "{}"),
    "actor": ("reminders", outside.SERVICE),
    "notice": ("notices", HOOK),
}
# The backlog of these ways waits for a reader that the broker calls, and not for that of a lane.
CALLED: dict[str, type[outside.Reminders | outside.Notices]] = {"actor": outside.Reminders, "notice": outside.Notices}


class Reader(NamedTuple):
    """`owed` tells how many messages it still has to get, and `received` how many it has got since it returned."""

    owed: Callable[[], int]
    received: Callable[[], int]
    # So many of those it may have got before it left: all parts but the last of the message that it was reading.
    maybe_earlier: int = 0

    def fits(self, count: Count) -> bool:
        """Whether the count was right for what the reader has received."""
        received = self.received()
        return any(count.fits(received - earlier) for earlier in range(self.maybe_earlier + 1))


def of_lane(worker: Clients) -> Reader:
    """The reader of a waiting lane, which is away now. Each stored copy of a message counts once."""
    lane, now = worker.waiting, time.monotonic()
    begun = [it for it in guarantees.owed(lane, history.NEVER)[:1] if it.sent < lane.said.get(history.AWAY, 0)]
    return Reader(lambda: sum(it.parts for it in guarantees.owed(lane, history.NEVER)),
                  lambda: sum(it.parts * len({got.copy for got in it.deliveries if got.at > now}) for it in lane.since(0)),
                  sum(it.parts - 1 for it in begun))


def of_called(called: outside.Reminders | outside.Notices) -> Reader:
    """A worker, or the receiver of a webhook."""
    return Reader(lambda: outside.DUE - len(called.got), lambda: len(called.got))


def counts(stage: Stage, node: Machine, expected: dict[str, int]) -> dict[str, Count]:
    """The count of each way. Nodes cache their counts, so this waits a while for the expected ones."""
    ends = time.monotonic() + stage.patience * SHOW_SHARE
    while True:
        rows = json.loads(node.output("backlog", "--max=1000", "-o", "json"))["items"]
        found = {way.name: guarantees.count_of([it for it in rows if (it["kind"], it["reader"]) == (kind, name.format(way.lane(WAITING)))])
                 for way in stage.ways if way.name in expected for kind, name in [ROWS[way.name]]}
        if all(it.fits(expected[name]) if expected[name] else it.messages == 0 for name, it in found.items()) or time.monotonic() > ends:
            stage.note(f"the backlogs are {', '.join(f'{name} {it}' for name, it in found.items())}")
            return found
        time.sleep(0.3)


def compare(stage: Stage, node: Machine, meanwhile: Callable[[], None] = lambda: None) -> None:
    """Each reader has to receive what was counted, and then its count has to be zero."""
    ways = [it for it in stage.ways if it.name in ROWS]
    lanes = [it for it in ways if it.name not in CALLED]
    called = {it.name: CALLED[it.name](node) for it in ways if it.name in CALLED}
    stage.rest()
    readers = {it.way.name: of_lane(it) for it in stage.clients if it.way in lanes} | {name: of_called(it) for name, it in called.items()}
    # An idle log is closed after two seconds, and its count has to hold then too.
    time.sleep(3)
    before = counts(stage, node, {name: it.owed() for name, it in readers.items()})
    meanwhile()
    with ExitStack() as cleanup:
        stage.tell("back")
        for it in called.values():
            it.come_back(cleanup)
        stage.wait(guarantees.DELIVERED, "does not catch up", lambda way, _: readers[way.name].owed() <= 0, (WAITING,), ways)
        # Some clients store their progress only when they leave.
        stage.leave(lanes)
        after = counts(stage, node, dict.fromkeys(readers, 0))
    for way in ways:
        if received := readers[way.name].received():
            stage.tried.add((way.name, guarantees.AGREES))
        if not readers[way.name].fits(before[way.name]):
            stage.blame(guarantees.AGREES, f"the backlog was {before[way.name]}, and the reader has received {received}", [way])
        if after[way.name].messages != 0:
            stage.blame(guarantees.AGREES, f"the backlog is {after[way.name]} after the reader has settled everything", [way])
    stage.tell("work")


EVENTS = [Event("backlog", "an operator counts the backlogs while the writers rest, and then the readers return", compare,
                "The cluster has no trouble.", counts_backlogs=True)]
