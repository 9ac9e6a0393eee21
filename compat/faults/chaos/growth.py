"""Grows a cluster node by node and shrinks it again, with faults while the replicas move.

A node that is leaving gets no fault of its own: it ends by itself at some moment, and a start would make it join anew.
"""

import json
from collections.abc import Collection
from typing import Any

from faults.chaos import folders, schedule
from faults.chaos.cluster import NamespacedNode, Unready
from faults.chaos.driver import Driver

# The steps that need no backup, and leave a majority.
STEPS = (schedule.KILL, schedule.FREEZE, schedule.STOP, schedule.ISOLATE, schedule.MUTE, schedule.DEAF, schedule.FILL,
         schedule.TOGETHER)
# So slow that faults meet the moves.
BYTES_PER_SECOND = 1_000_000
FAULTS_PER_CHANGE = 2
SETTLED_SECONDS_MAX = 300


class Growth:
    """Changes the members of the driver's cluster."""

    def __init__(self, driver: Driver, seed: int, kinds: Collection[str]) -> None:
        self._driver, self._cluster, self._seed, self._kinds = driver, driver.cluster, seed, kinds
        self._number = 0
        self._walser("config", "set", f"balance.bytes.per.second={BYTES_PER_SECOND}")

    def cycle(self) -> None:
        """Adds all spare machines and removes them again; raises `Unready`."""
        spare = self._cluster.machines[len(self._cluster.nodes):]
        self._cluster.allows_moves = True
        for node in spare:
            node.start()
            self._cluster.nodes.append(node)
            self._driver.say(f"node {node.number} has joined")
            self._hurt()
        self._cluster.wait(self._unsettled, SETTLED_SECONDS_MAX)
        # A node that has just come back gets its leaders a moment later.
        self._cluster.wait(self._uneven, SETTLED_SECONDS_MAX)
        self._driver.say(f"replicas, leaders and bytes of the nodes: {self._shares()}")
        for node in reversed(spare):
            self._remove(node)
        self._cluster.allows_moves = False
        self._cluster.wait(self._unsettled, SETTLED_SECONDS_MAX)

    def _walser(self, *words: str) -> str:
        return self._cluster.nodes[0].output(*words)

    def _overview(self) -> Any:
        return json.loads(self._walser("cluster", "rebalance", "--dry-run", "-o", "json"))

    def _unsettled(self) -> str:
        seen = self._overview()
        return f"the balancer is still at work: {seen}" if seen["rebalancing"] or seen["running"] else ""

    def _shares(self) -> list[tuple[int, int, int]]:
        return [(node["replicas"], node["leaders"], node["bytes"]) for node in self._overview()["nodes"]]

    def _uneven(self) -> str:
        shares = self._shares()
        is_uneven = any(min(figures) * 2 * len(figures) < sum(figures) for figures in list(zip(*shares))[:2])
        return f"a node has less than half of its share of replicas or leaders: {shares}" if is_uneven else ""

    def _hurt(self) -> None:
        for _ in range(FAULTS_PER_CHANGE):
            if self._driver.complaints():
                return
            self._number += 1
            step = next(schedule.steps(self._seed * 1000 + self._number, len(self._cluster.nodes), self._kinds, ()))
            self._driver.play(step._replace(number=self._number))

    def _remove(self, node: NamespacedNode) -> None:
        self._walser("cluster", "remove", str(node.number), "--no-wait")
        self._cluster.nodes.remove(node)
        self._hurt()
        self._cluster.wait(lambda: f"node {node.number} has not left: {self._overview()}" if node.ended() is None else "",
                           SETTLED_SECONDS_MAX)
        if node.ended() != 0:
            raise Unready(f"node {node.number} ended with code {node.ended()} after its removal:\n{node.tail()}")
        node.process = None
        folders.wipe(node.data)
        self._driver.say(f"node {node.number} has left")
