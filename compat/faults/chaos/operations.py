"""The parts of a step that go beyond signals and cuts: backups, lost folders, removals, and demands on the survivors.

The driver calls `prepare` before it hurts the nodes of a step, and `perform` after that. It heals the cluster afterwards,
which starts every node that is down with its usual command.
"""

import functools
import subprocess
import time
from pathlib import Path

from faults.chaos import folders, places, schedule
from faults.chaos.cluster import IN_SYNC_SECONDS_MAX, NamespacedCluster, NamespacedNode, Unready
from faults.chaos.history import Writer, now

# The load goes on for so long between a backup and its restore, so that the backup lacks acknowledged records.
BACKUP_AGE_SECONDS = 3
# For the survivors to elect leaders and take writes. A transaction may have to time out first.
SURVIVE_SECONDS_MAX = 45
# For a removed node to hand over its partitions and end.
LEAVE_SECONDS_MAX = 60
# A signal is not carried out at once by all threads of a process.
SETTLE_SECONDS = 0.1


class Operations:
    """Acts on one cluster; `store` is a disk with room for one backup."""

    def __init__(self, cluster: NamespacedCluster, history: Writer, store: Path) -> None:
        self._cluster, self._history, self._store = cluster, history, store
        self._backup: folders.Backup | None = None

    def prepare(self, step: schedule.Step) -> None:
        """Takes the backup that the step will restore, and lets it grow old."""
        if step.name not in schedule.RESTORES:
            return
        node = self._cluster.nodes[step.node - 1]
        is_running = step.name in (schedule.SNAPSHOT, schedule.SNAPSHOT_ALL_DOWN)
        if is_running:
            node.freeze()
        else:
            node.stop()
        self._backup = folders.Backup(node.data, self._store / "backup", step.in_place)
        if is_running:
            node.thaw()
        else:
            node.start()
        self._cluster.wait(self._cluster.not_whole, IN_SYNC_SECONDS_MAX)
        time.sleep(BACKUP_AGE_SECONDS)
        self._cluster.wait(self._cluster.not_whole, IN_SYNC_SECONDS_MAX)

    def perform(self, step: schedule.Step) -> None:
        """Does the rest of the step, and waits until it is time to heal; raises `Unready`."""
        node = self._cluster.nodes[step.node - 1]
        others = [other for other in self._cluster.nodes if other is not node]
        if step.name == schedule.NO_MAJORITY:
            self._bar(step, list(range(len(places.PLACES))))
            time.sleep(step.seconds)
            self._history.note("unbarred", step.number, step.name)
        elif step.name == schedule.TWO_NODES:
            self._survive_two(step)
        elif step.name == schedule.POWER_CUT:
            self._cluster.start_together(others)
            self._survive(step, others, spared=set())
        else:
            if step.name in (schedule.REPLACE, schedule.REMOVE):
                self._remove(node, others)
            if step.name in (schedule.WIPE, schedule.REPLACE):
                folders.wipe(node.data)
            if self._backup is not None:
                self._backup.restore()
                self._backup = None
            time.sleep(step.seconds)

    def _remove(self, node: NamespacedNode, others: list[NamespacedNode]) -> None:
        """Removes a node from the cluster. One that runs has to end by itself."""
        if node.process is None:
            self._cluster.wait(functools.partial(self._unled, others, set()), SURVIVE_SECONDS_MAX)
        done = others[0].walser("cluster", "remove", str(node.number))
        if done.returncode != 0:
            raise Unready(f"`walser cluster remove {node.number}` ended with code {done.returncode}:\n"
                          f"{done.stdout}{done.stderr}")
        if node.process is None:
            return
        try:
            code = node.process.wait(LEAVE_SECONDS_MAX)
        except subprocess.TimeoutExpired as error:
            raise Unready(f"node {node.number} still ran {LEAVE_SECONDS_MAX} s after its removal:\n{node.tail()}") from error
        node.process = None
        if code != 0:
            raise Unready(f"node {node.number} ended with code {code} after its removal:\n{node.tail()}")

    def _bar(self, step: schedule.Step, barred: list[int]) -> None:
        """Notes that these places may acknowledge nothing from now on."""
        time.sleep(SETTLE_SECONDS)
        self._history.note("barred", step.number, step.name, *barred)

    def _survive_two(self, step: schedule.Step) -> None:
        """A partition that has lost two of its three replicas must refuse writes. All others must go on."""
        hurt = {action.node for action in step.actions}
        survivors = [node for node in self._cluster.nodes if node.number not in hurt]
        short = {(partition.topic, partition.number) for partition in survivors[0].metadata().partitions
                 if hurt <= set(partition.replicas)}
        # The cluster may give other replicas to a topic without a fixed number of them.
        self._bar(step, [places.NUMBERS[name] for name in sorted(short) if name[0] == places.CHAOS])
        # A transaction spans several partitions, so one short partition may hold up the load on all of these.
        self._survive(step, survivors, spared=short | set(places.TRANSACTIONAL))
        self._history.note("unbarred", step.number, step.name)

    def _survive(self, step: schedule.Step, survivors: list[NamespacedNode], spared: set[tuple[str, int]]) -> None:
        """Demands a leader among the survivors for every partition that is not `spared`, and writes in those with load."""
        since = now()
        self._cluster.wait(functools.partial(self._unled, survivors, spared), SURVIVE_SECONDS_MAX)
        loaded = {*places.PLACES, *places.TRANSACTIONAL} - spared
        before = self._cluster.ends(survivors, loaded)

        def unwritten() -> str:
            still = sorted(name for name, end in self._cluster.ends(survivors, loaded).items() if end <= before[name])
            return f"in step {step.number} ({step.name}), nothing is written to {still}" if still else ""

        self._cluster.wait(unwritten, SURVIVE_SECONDS_MAX)
        time.sleep(step.seconds)
        self._history.note("required", step.number, since, *(places.NUMBERS[name] for name in places.PLACES if name in loaded))

    @staticmethod
    def _unled(survivors: list[NamespacedNode], spared: set[tuple[str, int]]) -> str:
        """Names a partition that none of the survivors leads; empty if there is none."""
        numbers = [node.number for node in survivors]
        for node in survivors:
            for partition in node.metadata().partitions:
                if partition.leader not in numbers and (partition.topic, partition.number) not in spared:
                    return (f"only the nodes {numbers} work, and node {node.number} says that {partition.topic}-"
                            f"{partition.number} has the leader {partition.leader} and in sync {partition.in_sync}")
        return ""
