"""Which faults come when: a list of steps that follows from the seed alone.

Pure. At most a minority of the nodes is hurt at a time, except in the steps that hurt all, and in `no-majority`, in which
no write may be acknowledged. A step harms the folder of at most one node.
"""

import random
from collections.abc import Collection, Iterator
from itertools import chain, zip_longest
from typing import NamedTuple

# What is done to a node.
KILL, FREEZE, STOP, FILL = "kill", "freeze", "stop", "full-disk"
# Cut off from the other nodes in both directions, or what it sends is lost, or what it is sent.
ISOLATE, MUTE, DEAF = "isolate", "mute", "deaf"
# Cut off from the clients only.
UNSEEN = "clients-cut"

TOGETHER, ALL_KILLED, ALL_STOPPED, NO_MAJORITY = "together", "all-killed", "all-stopped", "no-majority"
# Two of five or more nodes fail at once.
TWO_NODES = "two-nodes"
# A node starts with an empty folder.
WIPE = "wipe"
# A node starts with a copy of its folder from when it was stopped, or from when it ran. In the steps `all-down`, all nodes
# are down during the restore.
OLD_COPY, OLD_COPY_ALL_DOWN, SNAPSHOT, SNAPSHOT_ALL_DOWN = "old-copy", "old-copy-all-down", "snapshot", "snapshot-all-down"
RESTORES = (OLD_COPY, OLD_COPY_ALL_DOWN, SNAPSHOT, SNAPSHOT_ALL_DOWN)
# All nodes die at once, and one stays off until the others take writes.
POWER_CUT = "power-cut"
# A dead node is removed and an empty one takes its id; a running node is removed and returns with its folder.
REPLACE, REMOVE = "replace", "remove"
OPERATIONS = (WIPE, *RESTORES, POWER_CUT, REPLACE, REMOVE)

# Each step, how often it comes in a round, and how many seconds it lasts before all is healed.
ROUND = {
    KILL: 5, FREEZE: 2, STOP: 3, ISOLATE: 1, MUTE: 1, DEAF: 1, UNSEEN: 1, FILL: 1, TOGETHER: 3, ALL_KILLED: 1,
    ALL_STOPPED: 1, NO_MAJORITY: 1, TWO_NODES: 4, **dict.fromkeys(OPERATIONS, 1),
}
SECONDS = {
    KILL: (1.5, 5), FREEZE: (4, 8), STOP: (0.2, 3), ISOLATE: (4, 8), MUTE: (4, 8), DEAF: (4, 8), UNSEEN: (2, 5),
    FILL: (2, 6), TOGETHER: (4, 9), ALL_KILLED: (0, 1), ALL_STOPPED: (0, 1), NO_MAJORITY: (3, 7), TWO_NODES: (2, 5),
    WIPE: (0, 3), OLD_COPY: (0, 3), SNAPSHOT: (0, 3), OLD_COPY_ALL_DOWN: (0, 1), SNAPSHOT_ALL_DOWN: (0, 1),
    POWER_CUT: (2, 5), REPLACE: (0, 3), REMOVE: (0, 3),
}
NODES_MIN = {
    ISOLATE: 2, MUTE: 2, DEAF: 2, TWO_NODES: 5, **dict.fromkeys(OPERATIONS, 3),
    # Two nodes may each acknowledge alone once the other is known to be gone.
    NO_MAJORITY: 3,
}
PAIRS = [KILL, FREEZE, ISOLATE, MUTE, DEAF, UNSEEN, FILL]
CALM_SECONDS = (0.5, 2.5)
# Whose pauses make one figure.
FIGURES = {KILL: "kill", FREEZE: "freeze", ISOLATE: "isolation", MUTE: "isolation", DEAF: "isolation", STOP: "stop",
           WIPE: "wipe", OLD_COPY: "restore", SNAPSHOT: "restore", REPLACE: "replace", REMOVE: "remove"}


class Action(NamedTuple):
    """Something that is done to a node, some seconds after the step began."""

    after: float
    what: str
    node: int


class Step(NamedTuple):
    """A few seconds of calm, then faults, which are all healed after a while."""

    number: int
    name: str
    calm: float
    actions: list[Action]
    seconds: float
    # The node that an operation concerns.
    node: int
    # Whether a restore writes into the files that were copied, or into new ones.
    in_place: bool

    def __str__(self) -> str:
        told = [" + ".join(f"{action.what} {action.node}" for action in self.actions)] if self.actions else []
        if self.name in OPERATIONS:
            told.insert(0, f"node {self.node}")
        if self.name in RESTORES:
            told.append("into the same files" if self.in_place else "into new files")
        return f"step {self.number}: {self.name} ({'; '.join(told)})"


def steps(seed: int, nodes: int, kinds: Collection[str], permanent: Collection[int]) -> Iterator[Step]:
    """The steps of a run, without end; `kinds` names those that may come, and no step removes a `permanent` node."""
    rng = random.Random(f"chaos {seed}")
    possible = [name for name, count in ROUND.items() for _ in range(count) if name in kinds]
    number = 0
    while True:
        names = rng.sample(possible, len(possible))
        for name in names if number else _operations_early(names):
            number += 1
            everyone = rng.sample(range(1, nodes + 1), nodes)
            if name in (REPLACE, REMOVE):
                everyone = [node for node in everyone if node not in permanent]
            yield Step(number, name, rng.uniform(*CALM_SECONDS), _actions(rng, name, everyone), rng.uniform(*SECONDS[name]),
                       everyone[0], in_place=rng.random() < 0.5)


def _operations_early(names: list[str]) -> list[str]:
    """Makes every other step an operation until all have come, so that a short run meets several."""
    pairs = zip_longest((name for name in names if name in OPERATIONS), (name for name in names if name not in OPERATIONS))
    return [name for name in chain.from_iterable(pairs) if name is not None]


def _actions(rng: random.Random, name: str, everyone: list[int]) -> list[Action]:
    nodes = len(everyone)
    minority = everyone[:max((nodes - 1) // 2, 1)]
    if name == REMOVE:
        return []
    if name in OPERATIONS:
        what = rng.choice([KILL, STOP]) if name in RESTORES else KILL
        is_for_all = name in (OLD_COPY_ALL_DOWN, SNAPSHOT_ALL_DOWN, POWER_CUT)
        return [Action(0, what, node) for node in (everyone if is_for_all else everyone[:1])]
    if name == TWO_NODES:
        return [Action(0, rng.choice([KILL, FREEZE, ISOLATE, STOP]), node) for node in everyone[:2]]
    if name in (ALL_KILLED, ALL_STOPPED):
        return [Action(0, KILL if name == ALL_KILLED else STOP, node) for node in everyone]
    if name == NO_MAJORITY:
        # With more than three nodes, those that are left could still have all replicas of some partition.
        what = rng.choice([KILL, FREEZE, ISOLATE]) if nodes == 3 else ISOLATE
        return [Action(0, what, node) for node in (everyone if what == ISOLATE else everyone[:2])]
    if name == TOGETHER:
        first, second = rng.sample(PAIRS if nodes > 1 else [KILL, FREEZE, UNSEEN, FILL], 2)
        # Who is cut off from clients is still a healthy member of the cluster, so this may hit anyone.
        return [Action(0, first, rng.choice(everyone if first == UNSEEN else minority)),
                Action(rng.choice([0, rng.uniform(0, 3)]), second, rng.choice(everyone if second == UNSEEN else minority))]
    return [Action(0, name, everyone[0])]
