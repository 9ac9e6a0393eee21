"""Scenes of records that lie elsewhere too: in the source of a mirror, or in a bucket."""

import json
import shutil

from growth import kafka
from growth.measuring import WORK
from growth.node import PATIENCE_SECONDS, Node
from growth.rows import LINEAR, Row, Scene, builds, command, command_listing, get, listing, overview
from growth.scenes.logs import PRODUCE, TOPIC, fetch
from harness.lab import until

SOURCES, BUCKET = WORK / "sources", WORK / "bucket"
# A segment of 1 MiB holds about so many.
RECORDS_PER_SEGMENT, RECORD_BYTES = 100, 10_000


def mirror_topics(node: Node, size: int) -> None:
    """Starts a second node with these topics, whose own work is not counted."""
    source = Node(node.work / "source", node.cleanup, lambda _: {})
    kafka.create_topics(source, (f"topic-{it}" for it in range(size)), 1)
    (SOURCES / "main.properties").write_text(f"bootstrap.servers={source.lab.brokers.bootstrap}\n", encoding="utf-8")
    node.source = source
    node.command("mirror create main --topics topic-*")
    until("the copies", lambda: json.loads(node.web("GET topics?limit=1"))["total"] == size, PATIENCE_SECONDS)


def copy_records(node: Node, _size: int) -> int:
    """Each record is written to the source, and awaited at the mirror."""
    assert node.source
    with kafka.connect(node.source) as source, kafka.connect(node) as mirror:
        for _ in range(20):
            offset = source.produce(TOPIC, 0, [b"record"])
            kafka.wait_for_record(mirror, TOPIC, offset)
    return 20


def mirror_settings(_address: str) -> dict[str, str]:
    """The folder has to exist at the start."""
    SOURCES.mkdir(parents=True, exist_ok=True)
    return {"mirror.sources.dir": str(SOURCES)}


def bucket_settings(_address: str) -> dict[str, str]:
    """With an empty bucket, and uploads that begin at once."""
    shutil.rmtree(BUCKET, ignore_errors=True)
    BUCKET.mkdir(parents=True)
    return {"remote.storage.url": BUCKET.as_uri(), "remote.log.manager.task.interval.ms": "500", "log.retention.check.interval.ms": "500"}


def upload_segments(node: Node, size: int) -> None:
    """Returns once all but the last ones are in the bucket."""
    node.cleanup.callback(shutil.rmtree, BUCKET, ignore_errors=True)
    settings = {"remote.storage.enable": "true", "segment.bytes": str(1 << 20), "local.retention.bytes": "1", "file.delete.delay.ms": "0"}
    node.web("POST topics", {"name": TOPIC, "partitions": 1, "settings": settings})
    node.command(f"bench produce {TOPIC} --records {size * RECORDS_PER_SEGMENT} --size {RECORD_BYTES}")
    until("the uploads", lambda: len(list(node.lab.brokers.data.glob(f"{TOPIC}-0/*.log"))) <= 2, PATIENCE_SECONDS)


SCENES = [
    Scene("mirrored topics", 100, builds("CLI", "`mirror create`", "topic", mirror_topics), [
        Row("Kafka", "copy a record", "record", copy_records), listing("mirrors"), command_listing("mirror status"),
        listing("/metrics"), overview(),
    ], settings_of=mirror_settings),
    Scene("tiered segments", 20, builds("Kafka", "produce and upload", "segment", upload_segments), [
        Row("Kafka", "Fetch of 1 MiB", "request", lambda node, size: fetch(node, size * RECORDS_PER_SEGMENT)),
        get(f"topics/{TOPIC}/partitions/0/records/7"), command(f"topic describe {TOPIC}"), get("/metrics", LINEAR),
        command_listing(f"bench consume {TOPIC}"), PRODUCE,
    ], settings_of=bucket_settings),
]
