"""Three nodes on loopback, each of which runs the old or the new binary.

Owns: the processes, what `walser cluster status` says, and waiting until the cluster is whole. Does not: decide which
node changes when (`orders.py`).
"""

import json
import shutil
import subprocess
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from harness import brokers, cluster

# A wait that takes longer is stuck, even with unoptimized binaries on a busy machine.
STUCK_SECONDS = 120
STATUS_SECONDS_MAX = 30
SETTINGS = {
    "group.initial.rebalance.delay.ms": "0",
    "log.cleaner.backoff.ms": "500",
}


class Stuck(Exception):
    """The run cannot go on."""


class UpgradableNode(cluster.Node):
    """One node. Its command line stays the same when its binary changes."""

    ready_seconds_max = STUCK_SECONDS

    def __init__(self, work: Path, number: int, binary: Path, protocols: Sequence[str]) -> None:
        rocketmq, http = self.front_ends = (f"127.0.0.1:{brokers.free_port()}", f"127.0.0.1:{brokers.free_port()}")
        super().__init__(work / f"node-{number}", number, SETTINGS | {"rocketmq.listeners": rocketmq, "http.listeners": http})
        self.ports = {protocol: brokers.free_port() for protocol in protocols}
        self.settings |= {f"{protocol}.listeners": f"127.0.0.1:{port}" for protocol, port in self.ports.items()}
        self.number = number
        self.binary = binary
        self.is_new = False

    def wipe(self, member: "UpgradableNode") -> None:
        """Replaces the disk of a node that is down. It keeps its id, and joins `member` at its next start."""
        shutil.rmtree(self.data)
        self.settings["node.id"] = str(self.number)
        self.join = member.bootstrap

    def output(self, *words: str, stdin: str = "") -> str:
        """What a command of the node's own binary prints. A command that fails ends the run."""
        command = [str(self.binary), *words, "-b", self.bootstrap]
        done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=STUCK_SECONDS, check=False)
        if done.returncode:
            raise Stuck(f"`walser {' '.join(words)}` fails on {self.title}: {done.stderr}")
        return done.stdout

    def status(self, binary: Path | None = None) -> dict[str, Any]:
        """The state of the cluster as this node tells it to a binary, by default its own; empty without an answer."""
        command = [str(binary or self.binary), "cluster", "status", "-b", self.bootstrap, "-o", "json"]
        try:
            # The exit code is no guide: it may also say that the cluster is unhealthy.
            done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=STATUS_SECONDS_MAX, check=False)
            return dict(json.loads(done.stdout))
        except (subprocess.TimeoutExpired, json.JSONDecodeError):
            return {}


class UpgradableCluster(cluster.Cluster):
    """Three nodes whose ids are their numbers. A wait in vain ends the run."""

    nodes: list[UpgradableNode]  # type: ignore[assignment]

    def __init__(self, work: Path, binary: Path, protocols: Sequence[str]) -> None:
        super().__init__(work, 0)
        self.nodes = [UpgradableNode(work, number, binary, protocols) for number in (1, 2, 3)]
        self.size = len(self.nodes)

    def start(self) -> None:
        """Forms the cluster. Each node joins before the next one starts, so its id is its number."""
        for node in self.nodes:
            node.join = self.nodes[0].bootstrap if node.number > 1 else None
            node.start()
            self.wait(self._unlisted)
        self.settle()

    def _unlisted(self) -> str:
        listed = {row["node"]: row["address"] for row in self.nodes[0].status().get("nodes", [])}
        late = [node for node in self.nodes if node.process and listed.get(node.number) != node.bootstrap]
        return f"{late[0].title} has not joined with that id: {listed}" if late else ""

    def wait(self, missing: Callable[[], str]) -> None:
        """Waits until `missing` returns nothing; raises Stuck with its last answer, or if a node ends by itself."""
        until = time.monotonic() + STUCK_SECONDS
        while what := missing():
            for node in self.nodes:
                if node.ended() is not None:
                    raise Stuck(f"{node.title} ended by itself with code {node.ended()}:\n{node.tail()}")
            if time.monotonic() > until:
                raise Stuck(f"after {STUCK_SECONDS} s, {what}")
            time.sleep(0.2)

    def settle(self) -> None:
        """Waits until every node sees three live voters and all replicas in sync."""
        self.wait(lambda: next(filter(None, map(_unsettled, self.nodes)), ""))

    def controller(self) -> UpgradableNode:
        """The node that leads the metadata quorum."""
        found: list[UpgradableNode] = []

        def missing() -> str:
            leader = self.nodes[0].status().get("controller")
            found.extend(node for node in self.nodes if node.number == leader)
            return "" if found else "no node leads the metadata"

        self.wait(missing)
        return found[0]


def _unsettled(node: UpgradableNode) -> str:
    status = node.status()
    if not status:
        return f"{node.title} does not tell the state of the cluster"
    alive = sorted(row["node"] for row in status["nodes"] if row["state"] == "alive")
    if alive != [1, 2, 3] or sorted(status["voters"]) != alive:
        return f"{node.title} sees the live nodes {alive} and the voters {status['voters']}"
    if behind := status["under_replicated_partitions"]:
        return f"{node.title} sees {len(behind)} partitions that are not in sync, such as {behind[0]}"
    return ""
