"""What an event is, and the frame that is played around each."""

from collections.abc import Callable
from typing import NamedTuple

from faults.contract.machine import Machine
from faults.contract.stage import Stage, Trouble

NODE_DOWN = Trouble(r"\bdown\b", "node_down", "walser_nodes_down")


class Event(NamedTuple):
    """An event with `settings` or `prepare` gets a cluster that has them from its start."""

    name: str
    about: str
    play: Callable[[Stage, Machine], None]
    # Why rule 7 does not apply.
    no_trouble: str = ""
    # Whether later events can use its cluster, and whether it needs one without a past.
    leaves_whole: bool = True
    needs_new: bool = False
    settings: tuple[tuple[str, str], ...] = ()
    # Runs before the nodes start.
    build: Callable[[Stage], None] | None = None
    # Runs before the ways start.
    prepare: Callable[[Stage], None] | None = None
    # Whether rule 8 applies.
    counts_backlogs: bool = False
    # Whether rule 10 applies.
    has_workers: bool = False

    @property
    def needs_own_cluster(self) -> bool:
        """Whether it cannot follow another event on the same cluster."""
        return bool(self.needs_new or self.build or self.prepare)


def perform(stage: Stage, event: Event, node: Machine) -> None:
    """Plays an event from a whole cluster to a whole cluster, and checks rules 1, 2 and 6; raises `Unready`."""
    stage.pile_up()
    stage.note(f"{event.name} begins, at node {node.number}")
    stage.begin()
    event.play(stage, node)
    stage.whole()
    stage.go_on("after the event")
    stage.catch_up()
    stage.lead(None)
    stage.end()


def aim_at(stage: Stage, node: Machine, leader: Machine | None = None) -> None:
    """Puts all clients on one node, and all leaders too unless `leader` takes them. What happens to it then concerns every way."""
    stage.lead(leader or node)
    stage.via(node)
    stage.go_on(f"at node {node.number}")
    # So that requests are under way.
    stage.tell("hurry", 5)
