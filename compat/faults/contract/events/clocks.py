"""Events of clocks: one node's wall clock jumps, and is corrected later."""

from functools import partial

from faults.contract.events.event import Event, aim_at
from faults.contract.machine import Faults, Machine
from faults.contract.stage import Stage, Trouble

WRONG_CLOCK = Trouble("clock", "clock", "clock")


def skew(seconds: int, stage: Stage, node: Machine) -> None:
    """The node serves the writers, then the readers, and then it leads. It also starts once with the wrong time."""
    other = stage.others(node)[0]
    stage.lead(other)
    node.suffer(Faults(clock_seconds=seconds))
    try:
        stage.via(node, other)
        stage.go_on("while its writer's node has a wrong clock")
        stage.named(WRONG_CLOCK, other)
        stage.via(other, node)
        stage.go_on("while its reader's node has a wrong clock")
        node.stop()
        stage.whole()
        stage.lead(node)
        stage.via(other)
        stage.go_on("while its leader has a wrong clock")
    finally:
        node.suffer(Faults())
    aim_at(stage, node)


EVENTS = [
    Event("clock-slow", "one clock is two minutes slow", partial(skew, -120)),
    Event("clock-fast", "one clock is two hours fast", partial(skew, 2 * 3600)),
    Event("clock-far", "one clock is 30 days fast", partial(skew, 30 * 24 * 3600)),
]
