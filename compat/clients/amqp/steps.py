"""What the checks that only Walser can take share: steps on the same nodes, and the state of a queue's topic."""

import itertools
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial, update_wrapper
from typing import Any

from scene import Scene, play

from harness.brokers import listening
from harness.lab import PATIENCE_SECONDS, Lab, until

Step = Callable[[Lab, Scene], None]


def take(lab: Lab, *steps: Step, seconds: float = 2 * PATIENCE_SECONDS) -> None:
    """Runs all steps, even if one fails. After each, it starts the nodes that the step has killed."""
    failures = []
    for step in steps:
        try:
            with ExitStack() as cleanup:
                play(update_wrapper(partial(step, lab), step), lab.ports["amqp"], cleanup, seconds=seconds)
        except RuntimeError as error:
            failures.append(f"{step.__name__}: {error}")
        revive(lab)
    if failures:
        raise RuntimeError("\n  ".join(failures))


def revive(lab: Lab) -> None:
    """Starts the nodes that are down, and waits until they are in sync."""
    if down := [it for it in lab.nodes if it.process is None]:
        for node in down:
            node.spawn()
        until("the ports", lambda: all(map(listening, lab.all_ports)))
        lab.brokers.settle()


def partitions(lab: Lab, topic: str) -> list[dict[str, Any]]:
    """As `walser topic describe` has them."""
    return list(lab.walser("topic", "describe", topic)[0]["partitions"])


def leader(lab: Lab, queue: str) -> Any:
    """The node that leads a queue."""
    number = partitions(lab, queue)[0]["leader"]
    address = next(it["address"] for it in lab.walser("cluster", "status")["nodes"] if it["node"] == number)
    return next(it for it in lab.nodes if it.bootstrap == address)


def avoid(lab: Lab, scene: Scene, node: Any) -> None:
    """Moves a scene to the other nodes. Its consumers stay where they are."""
    scene.ports = itertools.cycle([port for it, port in zip(lab.nodes, lab.ports["amqp"], strict=True) if it is not node])
    for name in ("admin", "sender"):
        vars(scene).pop(name, None)
