"""The order in which chaos plays the events. No I/O."""

import random
from collections.abc import Iterator

from faults.contract.events.event import Event


def rounds(events: list[Event], dice: random.Random) -> Iterator[Event]:
    """Endless rounds, each with every event once.

    Events that can share a cluster follow each other, so that each meets what the earlier ones have left behind. Such a cluster
    begins with an event that builds it, and ends with one that leaves it unfit.
    """
    def place(event: Event) -> tuple[object, ...]:
        return event.settings, not event.leaves_whole, event.needs_own_cluster != event.leaves_whole, dice.random()

    while True:
        yield from sorted(events, key=place)
