"""Plays a program on a peer and on Walser, and shrinks a difference to a few steps.

Every step is valid in any state, so any part of a program is a program too. The peer plays first, and after each step the engine
waits until it is quiet. Walser then gets time to show the same. A difference counts once it also shows with long pauses.
"""

import itertools
import random
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Any, Protocol

Step = tuple[Any, ...]
# How long the peer has to be quiet after a step: at first, and to confirm a difference.
QUIET_SECONDS, SURE_SECONDS = 0.01, 0.15
PATIENCE_SECONDS = 3.0
END: Step = ("end",)
_numbers = itertools.count()


class Player(Protocol):
    """The clients of one program at one broker."""

    def act(self, step: Step) -> None:
        """Carries out a step, and forgets what it has seen before."""

    def look(self) -> object:
        """All that the clients have seen since the step began."""


@dataclass
class Model:
    """The programs of one protocol. A player gets the ports, a prefix for all its names, and the place for its clean-up."""

    draw: Callable[[random.Random], list[Step]]
    player: Callable[[list[int], str, ExitStack], Player]


@dataclass
class Difference:
    """What the brokers show after the last of some steps."""

    steps: list[Step]
    theirs: object
    ours: object

    def __str__(self) -> str:
        return "".join(f"    {it}\n" for it in self.steps) + f"  the peer: {self.theirs}\n  Walser:   {self.ours}"


@dataclass
class Pair:
    """A peer and Walser, by their ports."""

    model: Model
    peer: list[int]
    walser: list[int]

    def compare(self, steps: list[Step], quiet_seconds: float) -> Difference | None:
        """The first difference."""
        steps = [*steps, END]
        with ExitStack() as cleanup:
            prefix = f"p{next(_numbers):06}"
            theirs, ours = (self.model.player(it, prefix, cleanup) for it in (self.peer, self.walser))
            for count, step in enumerate(steps, 1):
                theirs.act(step)
                ours.act(step)
                wanted = _settled(theirs, SURE_SECONDS if step == END else quiet_seconds)
                end = time.monotonic() + PATIENCE_SECONDS
                while (found := ours.look()) != wanted:
                    if time.monotonic() > end:
                        return Difference([it for it in steps[:count] if it != END], wanted, found)
                    time.sleep(QUIET_SECONDS / 2)
                    wanted = theirs.look()
        return None

    def find(self, steps: list[Step]) -> Difference | None:
        """A difference that does not come from timing, with few steps. The second attempt plays all steps again."""
        found = self.compare(steps, QUIET_SECONDS) and self.compare(steps, SURE_SECONDS)
        return shrunk(found, self.compare) if found else None


def _settled(player: Player, seconds: float) -> object:
    """What a player sees once that stays the same for some time."""
    seen = player.look()
    while True:
        time.sleep(seconds)
        before, seen = seen, player.look()
        if seen == before:
            return seen


def shrunk(found: Difference, compare: Callable[[list[Step], float], Difference | None]) -> Difference:
    """Leaves out ever smaller parts while a difference stays."""
    sure, size = found, len(found.steps) // 2
    while size > 0:
        start = 0
        while start < len(found.steps) - 1:
            rest = found.steps[:start] + found.steps[:-1][start + size:] + found.steps[-1:]
            smaller = compare(rest, QUIET_SECONDS)
            found, start = (smaller, start) if smaller else (found, start + size)
        size //= 2
    return compare(found.steps, SURE_SECONDS) or sure


def weighted(dice: random.Random, makers: list[tuple[int, Callable[[], Step]]], count: int) -> list[Step]:
    """So many steps, each from a maker that is drawn by its weight."""
    return [make() for make in dice.choices([it[1] for it in makers], [it[0] for it in makers], k=count)]
