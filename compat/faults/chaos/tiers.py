"""Tiered storage in a run: a directory is the bucket, and records leave the disks after a few seconds."""

import base64
import uuid
from pathlib import Path

from faults.chaos import places, replicas
from faults.chaos.cluster import NamespacedCluster

TOPICS = (places.CHAOS, places.GROWN, places.LEDGER)
# Shorter than most faults, so that readers and replicas that return need the bucket.
SETTINGS = {"remote.storage.enable": "true", "segment.ms": "2000", "local.retention.ms": "4000", "file.delete.delay.ms": "1000"}


def set_up(cluster: NamespacedCluster, bucket: Path) -> None:
    """Before the nodes start."""
    for node in cluster.machines:
        node.settings = node.settings | {"remote.storage.url": f"file://{bucket}", "remote.log.manager.task.interval.ms": "500",
                                         "log.retention.check.interval.ms": "1000", "remote.storage.delete.grace.ms": "1000"}
    places.SETTINGS.update(dict.fromkeys(TOPICS, SETTINGS))


def bring_back(disks: dict[int, Path], bucket: Path) -> int:
    """Gives each stopped replica a first segment with what only the bucket has, for the comparison. Returns the bytes of these."""
    total = 0
    for folder in (it for data in disks.values() for topic in TOPICS for it in data.glob(f"{topic}-*") if it.name.count("-") == 1):
        local_start, end = min(int(it.stem) for it in folder.glob("*.log")), 0
        topic_id = uuid.UUID(bytes=base64.urlsafe_b64decode((folder / "partition.metadata").read_text().split()[-1] + "=="))
        objects = bucket.glob(f"*/{topic_id}-0/{folder.name.rpartition('-')[2]}/records/*.batches")
        with open(folder / f"{0:020}.log", "ab") as segment:
            for batch in (it for path in sorted(objects) for it in replicas.batches_of(path, local_start)):
                if batch.base >= end:
                    total, end = total + segment.write(batch.data), batch.last + 1
    return total
