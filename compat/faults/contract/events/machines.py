"""Events of machines: a node dies, hangs or is cut off, or its disks fill up or fail."""

import time
from functools import partial

from faults.chaos import network
from faults.contract import guarantees, history
from faults.contract.events.event import NODE_DOWN, Event, aim_at
from faults.contract.machine import Faults, Machine
from faults.contract.stage import Stage, Trouble

DISK_FULL = Trouble(r"\bfull\b", "disk_full", 'walser_problems.*"ailing"')
DISK_FAILED = Trouble(r"failed", "disk_failed", "walser_disks_failed")
# Longer than the 30 seconds for which a node waits for a leader.
HOLD_SECONDS = 35
SECOND_DISK_MEBIBYTES = 512


def kill(stage: Stage, node: Machine) -> None:
    """The node with all leaders and clients gets SIGKILL."""
    aim_at(stage, node)
    node.kill()
    stage.go_on("while a node is dead")
    stage.named(NODE_DOWN, stage.others(node)[0])


def freeze(is_leader: bool, stage: Stage, node: Machine) -> None:
    """It wakes with the last requests of its clients still in its sockets. If it leads nothing, it can pass them on."""
    aim_at(stage, node, node if is_leader else stage.others(node)[0])
    node.freeze()
    try:
        stage.go_on("while a node hangs")
        stage.named(NODE_DOWN, stage.others(node)[0])
    finally:
        node.thaw()


def cut(stage: Stage, node: Machine) -> None:
    """Its clients still reach it."""
    aim_at(stage, node)
    links = [it for other in stage.others(node) for it in ((node.number, other.number), (other.number, node.number))]
    for link in links:
        stage.cluster.net.cut(*link)
    try:
        stage.go_on("while a node is cut off")
        stage.named(NODE_DOWN, stage.others(node)[0])
    finally:
        for link in links:
            stage.cluster.net.join(*link)


def full_disk(stage: Stage, node: Machine) -> None:
    """Another program takes the last byte."""
    aim_at(stage, node)
    node.fill(0)
    try:
        stage.named(DISK_FULL, stage.others(node)[0])
        stage.go_on("while a disk is full")
    finally:
        node.empty()


def full_disks(stage: Stage, node: Machine) -> None:
    """Nobody can write, and a writer that can wait has to be held back: without confirms, it would lose its messages."""
    began = time.monotonic()
    for member in stage.nodes:
        member.fill(24 << 20)
    try:
        stage.named(DISK_FULL, node)
        time.sleep(max(began + HOLD_SECONDS - time.monotonic(), 0))
    finally:
        for member in stage.nodes:
            member.empty()
    for worker in stage.clients:
        failed = [it for lane in worker.lanes for it in lane.since(began) if it.outcome == history.UNKNOWN]
        if worker.way.can_wait and failed:
            stage.blame(guarantees.GO_ON, f"{len(failed)} messages were turned away, and not held back: {worker.live.last_error}",
                        [worker.way])


def add_disks(stage: Stage) -> None:
    """Gives each node a second disk."""
    for node in stage.nodes:
        disk = node.disk.with_name(f"{node.number}-second")
        network.mount(disk, SECOND_DISK_MEBIBYTES)
        node.more_data = [disk / "data"]


def failed_disk(stage: Stage, node: Machine) -> None:
    """Every write and sync of the second disk fails, until the node starts again."""
    used = [it for it in stage.nodes if any(it.more_data[0].glob("*-live-0"))]
    for unused in set(stage.nodes) - set(used):
        stage.blame(guarantees.BOUNDED, f"node {unused.number} has put no partition on its second disk")
    node = used[-1] if used else node
    aim_at(stage, node)
    node.suffer(Faults(dead_device=node.more_data[0].stat().st_dev))
    stage.named(DISK_FAILED, stage.others(node)[0])
    stage.go_on("while a disk has failed")
    node.kill()
    node.suffer(Faults())


EVENTS = [
    Event("kill", "the node with all leaders and clients is killed", kill),
    Event("freeze", "that node hangs, and wakes after its clients have moved on", partial(freeze, True)),
    Event("freeze-gateway", "the same for a node that has all clients and leads nothing", partial(freeze, False)),
    Event("cut", "that node is cut off from the others, but not from its clients", cut),
    Event("full-disk", "its disk is full", full_disk),
    Event("full-disks", f"all disks are full for {HOLD_SECONDS} seconds", full_disks),
    Event("failed-disk", "one of its two disks fails", failed_disk, leaves_whole=False, build=add_disks),
]
