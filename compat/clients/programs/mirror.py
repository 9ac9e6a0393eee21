"""MirrorMaker 2 between Walser and a real Kafka, in both directions at once.

Each source partition begins above offset 0, so a group's offsets really have to be translated. The group stands at
the end, because MirrorMaker translates older offsets only roughly.
"""

from typing import Any

from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient

from harness import brokers, install
from clients.programs.stage import PARTITIONS, WAIT_SECONDS_MAX, Fault, Stage, expect

# Offsets in each source partition.
START, END = 200, 500
RETENTION_MS = "123456789"


def fill(stage: Stage, name: str, address: str) -> None:
    """Creates the topic `events` in one cluster, with a group that has read all of it."""
    stage.create("events", f"retention.ms={RETENTION_MS}", at=None if name == "walser" else address)
    producer = stage.producer({"bootstrap.servers": address, "compression.type": "lz4"})
    for number in range(END * PARTITIONS):
        producer.produce("events", key=str(number), value=f"{name} {number}", partition=number % PARTITIONS,
                         headers={"number": str(number)})
    expect("unsent records", producer.flush(WAIT_SECONDS_MAX), 0)
    admin = AdminClient({"bootstrap.servers": address})
    for done in admin.delete_records([TopicPartition("events", number, START) for number in range(PARTITIONS)]).values():
        done.result()
    stage.walser("group", "seek", f"readers-{name}", "events", "--to", str(END), at=address)


def contents(stage: Stage, topic: str, address: str) -> list[tuple[Any, ...]]:
    """Everything but the offsets of a topic's records."""
    stage.eventually(lambda: stage.walser("topic", "describe", topic, at=address))
    records = stage.follow(topic, {"bootstrap.servers": address})
    stage.progress(f"records of {topic}", lambda: len(records), (END - START) * PARTITIONS)
    found = [(it.partition(), it.key(), it.value(), it.timestamp(), it.headers()) for _, it in records]
    return sorted(found, key=lambda record: record[0])


def compare(stage: Stage, name: str, source: str, target: str) -> list[int]:
    """Checks one direction; returns the translated offsets."""
    copy = f"{name}.events"
    expect(copy, contents(stage, copy, target), contents(stage, "events", source))
    if RETENTION_MS not in str(stage.walser("topic", "describe", copy, at=target)):
        raise Fault(f"{copy} lacks the retention.ms of its source")

    def translated() -> list[int]:
        group = stage.walser("group", "describe", f"readers-{name}", at=target)[0]
        return [row["committed"] for row in group["offsets"] if row["topic"] == copy]

    stage.eventually(lambda: expect(f"offsets of readers-{name}", translated(), [END - START] * PARTITIONS))
    return translated()


def check(stage: Stage) -> str:
    """Mirrors one topic and one group each way."""
    install.kafka()
    kafka = brokers.KafkaBroker(stage.work / "kafka", {"auto.create.topics.enable": "false"})
    stage.callback(kafka.kill)
    kafka.start()
    addresses = {"walser": stage.bootstrap, "kafka": kafka.bootstrap}
    settings: dict[str, object] = {
        "clusters": "walser,kafka", "walser->kafka.enabled": "true", "kafka->walser.enabled": "true",
        "topics": "events", "groups": "readers-.*", "sync.group.offsets.enabled": "true", "offset.lag.max": 0,
        "sync.group.offsets.interval.seconds": 2, "emit.checkpoints.interval.seconds": 2, "replication.factor": -1,
    }
    for topic in ("checkpoints.topic", "heartbeats.topic", "offset-syncs.topic",
                  "config.storage", "offset.storage", "status.storage"):
        settings[f"{topic}.replication.factor"] = -1
    for name, address in addresses.items():
        fill(stage, name, address)
        settings |= {f"{name}.bootstrap.servers": address, f"{name}.plugin.discovery": "service_load",
                     f"{name}.offset.storage.partitions": 3, f"{name}.offset.flush.interval.ms": 1000}
    stage.java("mirror-maker", "org.apache.kafka.connect.mirror.MirrorMaker", stage.properties("mirror", settings))
    there = compare(stage, "walser", stage.bootstrap, kafka.bootstrap)
    back = compare(stage, "kafka", kafka.bootstrap, stage.bootstrap)
    return f"{(END - START) * PARTITIONS} records each way; offset {END} became {there} and {back}"
