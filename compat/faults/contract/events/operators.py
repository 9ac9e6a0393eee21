"""Events of operators: lost and old folders, recoveries, maintenance, a new node."""

import struct
import time
from functools import partial

from faults.chaos import folders, messages
from faults.contract import guarantees
from faults.contract.events.event import NODE_DOWN, Event, aim_at
from faults.contract.history import Span
from faults.contract.machine import Machine
from faults.contract.stage import Stage, Trouble
from faults.contract.ways import table

NO_LEADER = Trouble("topic recover", "leader", "walser_partitions_(offline|awaiting_recovery)")
NO_MAJORITY = Trouble("majority", "majority", "")
# Maintenance is no fault, so no metric has to raise an alarm.
DRAINED = Trouble("drained", "node_drained", "")
OTHER_SETTINGS = Trouble("setting", "setting", "setting")
ALTER_PARTITION_REASSIGNMENTS = 45


def back_up(stage: Stage, node: Machine) -> folders.Backup:
    """Copies the folder of a running node, as the snapshot of a disk does."""
    node.freeze()
    try:
        return folders.Backup(node.data, stage.backups / "backup", in_place=False)
    finally:
        node.thaw()


def wipe(stage: Stage, node: Machine) -> None:
    """The node copies everything again, and then leads."""
    aim_at(stage, node)
    node.kill()
    folders.wipe(node.data)
    stage.named(NODE_DOWN, stage.others(node)[0])
    node.start()
    stage.go_on("while a node is filled again")
    stage.whole()
    aim_at(stage, node)


def old_backup(stage: Stage, node: Machine) -> None:
    """The node must notice that it lacks records before it leads."""
    backup = back_up(stage, node)
    stage.whole()
    aim_at(stage, node)
    node.kill()
    backup.restore()
    stage.named(NODE_DOWN, stage.others(node)[0])
    node.start()
    stage.go_on("while a node catches up")
    stage.whole()
    aim_at(stage, node)


def move(stage: Stage, topics: list[str], replicas: list[Machine]) -> None:
    """Puts all partitions of these topics on these nodes, as `kafka-reassign-partitions.sh` does; raises `Unready`."""
    numbers = tuple(it.number for it in replicas)

    def unmoved() -> list[messages.Partition]:
        return [it for it in replicas[0].metadata().partitions
                if it.topic in topics and (set(it.replicas) != set(numbers) or len(it.in_sync) < len(numbers))]

    def missing() -> str:
        # Asks each time, because the balancer may move a partition away that was in its place at first.
        for partition in (left := unmoved()):
            # Version 0 has compact arrays and strings, and tagged fields after the header and each structure.
            body = struct.pack(">BiBB", 0, 10_000, 2, len(partition.topic) + 1) + partition.topic.encode()
            body += struct.pack(f">BiB{len(numbers)}i3x", 2, partition.number, len(numbers) + 1, *numbers)
            replicas[0].ask(ALTER_PARTITION_REASSIGNMENTS, 0, body)
        time.sleep(0.5 * bool(left))
        return next((f"{it} has not moved to {numbers}" for it in left), "")

    stage.cluster.wait(missing, 2 * stage.patience)


def insist(stage: Stage, node: Machine, done: str, *words: str) -> None:
    """Repeats a command until its output has `done`; raises `Unready`."""
    def missing() -> str:
        ended = node.walser(*words)
        is_done = ended.returncode == 0 and done in ended.stdout
        return "" if is_done else f"`walser {' '.join(words)}` says {ended.stdout}{ended.stderr}"

    stage.cluster.wait(missing, stage.patience)


def outgrow(stage: Stage, since: float) -> None:
    """Writes more to the waiting lanes than they got since then, so that a log which was cut grows past its old end."""
    now = time.monotonic()
    counts = {it.way: len(it.waiting.since(since)) for it in stage.clients}
    for worker in stage.clients:
        worker.tell("hurry", counts[worker.way] + 1)
    stage.wait(guarantees.GO_ON, "takes no messages after the event", lambda way, lane: len(lane.acknowledged(now)) >= counts[way],
               (table.WAITING,))


def recover(internal: str | None, stage: Stage, node: Machine) -> None:
    """The only replica of some topics goes back to a backup. Readers have passed the records that it lacks."""
    topics = [internal] if internal else [topic for way in stage.ways for topic in way.topics()]
    losing = [it for it in stage.ways if (internal in it.messages_in if internal else it.topics())]
    repeating = [it for it in stage.ways if internal in it.progress_in]
    move(stage, topics, [node])
    stage.catch_up()
    stage.pile_up()
    began = time.monotonic()
    backup = back_up(stage, node)
    stage.go_on("after a backup")
    stage.catch_up()
    stage.leave()
    node.kill()
    backup.restore()
    node.start()
    witness = stage.others(node)[0]
    stage.named(NO_LEADER, witness)
    stage.go_on("while another topic has no leader", [it for it in stage.ways if it not in losing + repeating])
    insist(stage, witness, "MAY LOSE", "topic", "recover", "--dry-run")
    stage.give_up(Span(began, time.monotonic()), losing, repeating)
    insist(stage, witness, "nothing to recover", "topic", "recover", "--yes")
    outgrow(stage, began)
    move(stage, topics, [node, *stage.others(node)])


def recover_cluster(stage: Stage, node: Machine) -> None:
    """The survivor was down while the others went on, and empty nodes take their places."""
    others, began = stage.others(node), time.monotonic()
    node.kill()
    stage.go_on("while a node is dead")
    stage.catch_up()
    stage.leave()
    stage.cluster.kill()
    node.spawn()
    stage.cluster.nodes = [node]
    stage.named(NO_MAJORITY, node)
    stage.give_up(Span(began, time.monotonic()), stage.ways)
    insist(stage, node, "recovered the cluster", "cluster", "recover", "--yes")
    stage.cluster.nodes = sorted([node, *others], key=lambda it: it.number)
    for other in others:
        folders.wipe(other.data)
    stage.whole()
    outgrow(stage, began)


def drain(stage: Stage, node: Machine) -> None:
    """The node hands everything over, and stops for maintenance."""
    aim_at(stage, node)
    witness = stage.others(node)[0]
    stage.lead(witness)
    stage.named(DRAINED, witness)
    stage.go_on("through a drained node")
    node.stop()
    stage.go_on("while a drained node is stopped")


def join(stage: Stage, _: Machine) -> None:
    """The new node would keep records for a second, and has no rules for MQTT's names. It gets all leaders and all writers."""
    old, new = stage.nodes, stage.machines[len(stage.nodes)]
    new.settings["log.retention.ms"] = "1000"
    del new.settings["mqtt.rules"]
    stage.cluster.nodes.append(new)
    stage.cluster.allows_moves = True
    stage.whole()
    stage.named(OTHER_SETTINGS, old[0])
    move(stage, [topic for way in stage.ways for topic in way.topics()], [new, *old[:2]])
    stage.lead(new)
    stage.via(new, old[0])
    # Retention looks once a second.
    time.sleep(3)


EVENTS = [
    Event("wipe", "a node starts with an empty folder", wipe),
    Event("old-backup", "a node starts with an old copy of its folder", old_backup),
    Event("recover-data", "`topic recover` of every way's topics, from an old backup of their only replica",
          partial(recover, None)),
    *(Event(f"recover-{it.strip('_').replace('_', '-')}", f"the same for `{it}`", partial(recover, it))
      for it in table.INTERNAL_TOPICS),
    Event("recover-cluster", "`cluster recover` from one node that is behind", recover_cluster, leaves_whole=False),
    Event("drain", "a node is drained and stopped", drain),
    Event("join", "a node joins with a short retention and without MQTT's rules, and leads", join, leaves_whole=False),
]
