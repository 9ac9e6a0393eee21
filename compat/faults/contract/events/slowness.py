"""Events of nodes that are slow, not dead: a disk hangs or crawls, or the process gets little CPU time."""

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from faults.contract import guarantees
from faults.contract.events.event import Event, aim_at
from faults.contract.machine import Faults, Machine
from faults.contract.stage import Stage, Trouble

FOR_EVER_MS = 3_600_000
SLOW = Faults(sync_ms=100)
# Longer than a demotion takes.
ALL_SLOW_SECONDS = 10
STOPPED_SECONDS = 0.4
RUNNING_SECONDS = 0.06


@contextmanager
def suffering(nodes: list[Machine], faults: Faults) -> Iterator[None]:
    """The machines have these faults meanwhile."""
    for node in nodes:
        node.suffer(faults)
    try:
        yield
    finally:
        for node in nodes:
            node.suffer(Faults())


def trouble(node: Machine, cause: str, metric: str) -> Trouble:
    """Status and health have to name the node and the cause."""
    pattern = f"Node {node.number} has {cause}"
    return Trouble(pattern, pattern, metric)


def hung_disk(faults: Faults, leads_quorum: bool, stage: Stage, _: Machine) -> None:
    """The node has all leaders and clients."""
    controller = stage.nodes[0].web("GET cluster")["controller"]
    node = next(it for it in stage.nodes if (it.number == controller) == leads_quorum)
    aim_at(stage, node)
    with suffering([node], faults):
        stage.named(trouble(node, "a hung disk", "walser_nodes_down"), stage.others(node)[0])
        stage.go_on("while a disk hangs")


def expect_demotion(stage: Stage, node: Machine, cause: str) -> None:
    """The node has to leave all in-sync sets of three replicas, while its clients go on."""
    witness = stage.others(node)[0]

    def still_in_sync() -> str:
        found = (it for it in witness.metadata().partitions if len(it.replicas) == 3 and node.number in it.in_sync)
        return next((f"the slow node is in sync in {it.topic}-{it.number}" for it in found), "")

    stage.via(node)
    stage.cluster.wait(still_in_sync, stage.patience)
    stage.named(trouble(node, cause, "walser_node_demoted"), witness)
    stage.go_on("while a node is demoted")


def slow_disk(stage: Stage, node: Machine) -> None:
    """When another node dies, the cluster needs the slow one again."""
    with suffering([node], SLOW):
        expect_demotion(stage, node, "a slow disk")
        stage.others(node)[0].kill()
        stage.go_on("with a slow node and a dead one")


def slow_disks(stage: Stage, node: Machine) -> None:
    """No node may be demoted."""
    with suffering(stage.nodes, SLOW):
        time.sleep(ALL_SLOW_SECONDS)
        stage.named(trouble(node, "a slow disk", 'walser_problems.*"slow_node"'), node)
        stage.go_on("while all disks are slow")
        if missing := stage.cluster.not_whole():
            stage.blame(guarantees.GO_ON, f"all disks are equally slow, but {missing}")


def starved(stage: Stage, node: Machine) -> None:
    """Each pause is too short for a failover."""
    is_over = threading.Event()

    def throttle() -> None:
        while not is_over.wait(RUNNING_SECONDS):
            node.freeze()
            time.sleep(STOPPED_SECONDS)
            node.thaw()

    throttling = threading.Thread(target=throttle)
    throttling.start()
    try:
        expect_demotion(stage, node, "too little CPU time")
    finally:
        is_over.set()
        throttling.join()


# Each relapse of a node doubles the time until it returns, so a cluster ends after a demotion.
EVENTS = [
    Event("hung-disk", "the syncs of the node with all leaders and clients do not return",
          partial(hung_disk, Faults(sync_ms=FOR_EVER_MS), False)),
    Event("hung-controller", "the same for the node that leads the quorum", partial(hung_disk, Faults(sync_ms=FOR_EVER_MS), True)),
    Event("hung-reads", "reads from a disk do not return", partial(hung_disk, Faults(read_ms=FOR_EVER_MS), False)),
    Event("slow-disks", "the syncs of all nodes take 100 ms", slow_disks),
    Event("slow-disk", "those of one node do, and then another node dies", slow_disk, leaves_whole=False),
    Event("starved", "one node runs for an eighth of the time", starved, leaves_whole=False),
]
