"""Events of a cluster whose topics are tiered to a directory, and the restore of a backup. `compat/tools/tiers` has the faults of S3."""

import shutil
import subprocess
import time
from pathlib import Path

from faults.chaos import folders
from faults.contract import clients
from faults.contract.events.event import NODE_DOWN, Event, aim_at
from faults.contract.events.operators import outgrow
from faults.contract.history import Span
from faults.contract.machine import Machine
from faults.contract.stage import Stage, Trouble
from faults.contract.ways import table

AWAY = Trouble("cannot use", "bucket", "walser_bucket_failing")
LOST = Trouble("lost object", "lost_object", "lost_object")
HELD = Trouble("Retention deletes nothing", "retention_held", "retention_held")
# A live reader is never so far behind.
TIERED = {"remote.storage.enable": "true", "local.retention.ms": "3000", "file.delete.delay.ms": "0"}
# The messages of a queue leave the disk only if its topic has a retention of its own.
RETENTION = {"retention.ms": "86400000"}
PASSWORD = "WALSER_BACKUP_PASSWORD=a password for tests"


def bucket_of(stage: Stage) -> Path:
    """The directory that all nodes share."""
    return stage.home.parent / "bucket"


def give_bucket(stage: Stage) -> None:
    """Sets the nodes up."""
    for node in stage.machines:
        node.settings |= {"remote.storage.url": f"file://{bucket_of(stage)}", "remote.log.manager.task.interval.ms": "500",
                          "remote.storage.delete.grace.ms": "1000"}


def tier_all(stage: Stage) -> None:
    """Creates the topics of all ways as tiered ones."""
    clients.provide(stage.nodes[0], stage.ways)
    for way in stage.ways:
        # The topic of a JetStream stream cannot have a retention.
        changes = TIERED if way.store == table.STREAM else TIERED | RETENTION
        for topic in way.topics():
            stage.nodes[0].web(f"PATCH topics/{topic}/settings", {"changes": changes})


def move_out(stage: Stage, node: Machine) -> None:
    """Waits until only the bucket has the backlogs; raises `Unready`. A record that is not due yet keeps its segment."""
    def missing() -> str:
        topics = (it for way in stage.ways if not way.forbidden.endswith("not due") for it in way.topics((table.WAITING,)))
        return next((f"{it} is still on the disk" for it in topics if node.web(f"GET topics/{it}")["bytes"]), "")

    stage.rest()
    stage.cluster.wait(missing, stage.patience)
    stage.note("the backlogs are in the bucket")
    stage.tell("work")


def tiered(stage: Stage, node: Machine) -> None:
    """The node that has uploaded the backlogs loses its folder, and leads again."""
    aim_at(stage, node)
    move_out(stage, node)
    node.kill()
    folders.wipe(node.data)
    stage.named(NODE_DOWN, stage.others(node)[0])
    stage.whole()
    aim_at(stage, node)


def away(stage: Stage, node: Machine) -> None:
    """The readers return while the directory is not mounted."""
    move_out(stage, node)
    unmounted = bucket_of(stage).rename(bucket_of(stage).with_name("unmounted"))
    stage.tell("back")
    stage.named(AWAY, node)
    stage.go_on("while the bucket is away")
    time.sleep(5)
    # An upload that was under way has made its folders again.
    shutil.rmtree(bucket_of(stage), ignore_errors=True)
    unmounted.rename(bucket_of(stage))


def lost(stage: Stage, node: Machine) -> None:
    """The readers return while half of the objects are missing, and the others are damaged."""
    aim_at(stage, node)
    move_out(stage, node)
    objects = {it: it.read_bytes() for it in bucket_of(stage).rglob("*.batches")}
    for turn, (path, content) in enumerate(objects.items()):
        path.unlink() if turn % 2 else path.write_bytes(content[:-9] + b"?" + content[-8:])
    stage.tell("back")
    stage.named(LOST, node)
    stage.go_on("while objects are lost")
    time.sleep(5)
    for path, content in objects.items():
        path.write_bytes(content)


def restore(stage: Stage, node: Machine) -> None:
    """All go on during the backup and after it. Only what came after its beginning is given up."""
    def backup(*words: str) -> None:
        subprocess.run(["env", PASSWORD, node.setup.binary, "backup", *words, bucket_of(stage)], check=True, stdout=subprocess.DEVNULL)

    backup("create", "-b", node.bootstrap)
    stage.go_on("after the first backup")
    stage.tell("hurry", 5)
    began = time.monotonic()
    backup("create", "-b", node.bootstrap)
    stage.go_on("after the second backup")
    stage.catch_up()
    stage.leave()
    stage.cluster.kill()
    for other in stage.nodes:
        folders.wipe(other.data)
    backup("restore", f"--data-dir={node.data}", f"--node-id={node.number}")
    stage.give_up(Span(began, time.monotonic()), stage.ways)
    node.start()
    stage.named(HELD, node)
    stage.whole()
    outgrow(stage, began)


EVENTS = [
    *(Event(name, about, play, build=give_bucket, prepare=tier_all, leaves_whole=False) for name, about, play in [
        ("tiered", "the backlogs move to a bucket, and the node that has uploaded them loses its folder", tiered),
        ("bucket-away", "readers need the bucket while it is away", away),
        ("lost-objects", "readers need objects that are missing or damaged, until somebody puts them back", lost),
    ]),
    Event("restore", "all nodes are gone, and a new cluster begins with `backup restore`", restore, leaves_whole=False),
]
