"""What only Walser does: a stream is a topic for Kafka's clients, and a setting that is not served is refused by name."""

import time
from contextlib import closing
from typing import NamedTuple

import confluent_kafka as kafka

from clients.jetstream.scene import Scene, fetch
from harness.lab import PATIENCE_SECONDS, expect

REFUSED_IN_STREAMS: dict[str, object] = {
    "mirror": {"name": "other"}, "sources": [{"name": "other"}], "subject_transform": {"src": ">", "dest": "x.>"},
    "republish": {"src": ">", "dest": "x.>"}, "first_seq": 10, "placement": {"tags": ["ssd"]}, "allow_msg_counter": True,
    "allow_msg_schedules": True, "allow_atomic": True,
}
REFUSED_IN_CONSUMERS: dict[str, object] = {"priority_groups": ["a"], "sample_freq": "50%"}


class Record(NamedTuple):
    """What a Kafka consumer gets."""

    offset: int
    key: str
    value: bytes


def consume(scene: Scene, topic: str) -> list[Record]:
    """Reads a topic to its end."""
    settings = {"bootstrap.servers": scene.lab.brokers.bootstrap, "group.id": f"kafka-{topic}", "enable.auto.commit": False,
                "enable.partition.eof": True, "fetch.wait.max.ms": 50}
    records: list[Record] = []
    with closing(kafka.Consumer(settings)) as consumer:
        consumer.assign([kafka.TopicPartition(topic, 0, kafka.OFFSET_BEGINNING)])
        deadline = time.monotonic() + PATIENCE_SECONDS
        while time.monotonic() < deadline:
            if (record := consumer.poll(0.1)) is None:
                continue
            if error := record.error():
                expect("the consumer's error", error.name(), "_PARTITION_EOF")
                return records
            records.append(Record(record.offset(), record.key().decode(), record.value()))
    raise RuntimeError(f"waited in vain for the end of {topic}, after {records}")


def produce(scene: Scene, token: str) -> int | None:
    """Writes a record whose key is a subject of the stream. Returns its offset, or None if the broker refuses it."""
    producer = kafka.Producer({"bootstrap.servers": scene.lab.brokers.bootstrap, "message.timeout.ms": int(PATIENCE_SECONDS * 500)})
    reports = []
    producer.produce(scene.name, key=f"{scene.name}.{token}", value=token, headers={"from": "kafka"},
                     on_delivery=lambda error, record: reports.append((error, record.offset())))
    producer.flush(PATIENCE_SECONDS)

    error, offset = reports[0]
    if error and error.code() < 0:
        raise RuntimeError(f"the producer has given up without a final answer from the broker: {error}")
    return None if error else int(offset)


async def example(scene: Scene) -> None:
    """A program with only defaults works, and Kafka's clients read its stream."""
    await scene.js.add_stream(name="ORDERS", subjects=["orders.>"])
    ack = await scene.js.publish("orders.eu.new", b"...")
    expect("the acknowledgement", (ack.stream, ack.seq), ("ORDERS", 1))
    expect("the topic", consume(scene, "ORDERS"), [Record(0, "orders.eu.new", b"...")])

    bucket = await scene.js.create_key_value(bucket="config")
    await bucket.put("mode", b"fast")
    expect("the value", (await bucket.get("mode")).value, b"fast")


async def gaps(scene: Scene) -> None:
    """Kafka's consumers see no message that a limit, a deletion or a purge has removed."""
    await scene.add_stream(max_msgs_per_subject=2)
    await scene.publish("abbbcdde")
    await scene.api(f"STREAM.MSG.DELETE.{scene.name}", {"seq": 5, "no_erase": True})
    await scene.js.purge_stream(scene.name, subject=f"{scene.name}.d")

    kept = {0: "a", 2: "b", 3: "b", 7: "e"}
    expect("the records", consume(scene, scene.name),
           [Record(offset, f"{scene.name}.{token}", token.encode()) for offset, token in kept.items()])


async def kafka_writes(scene: Scene) -> None:
    """A record is a message whose subject is its key. Conditions and limits count it."""
    await scene.add_stream(max_msgs_per_subject=1)
    await scene.publish("a")
    expect("the offsets", [produce(scene, token) for token in "ab"], [1, 2])
    ack = await scene.js.publish(f"{scene.name}.b", b"b", headers={"Nats-Expected-Last-Subject-Sequence": "3"})
    expect("the next sequence", ack.seq, 4)
    expect("the messages", await scene.stored(), [2, 4])

    (message,) = await fetch(await scene.js.pull_subscribe(f"{scene.name}.a", scene.name), 1)
    expect("the delivery", (message.subject, message.data, message.headers.get("from")), (f"{scene.name}.a", b"a", "kafka"))


async def kafka_is_refused(scene: Scene) -> None:
    """A full stream with `discard: new` refuses Kafka's producers, and so does a sealed one."""
    config = (await scene.add_stream(max_msgs=2, discard="new")).config
    expect("the offsets", [produce(scene, token) for token in "abc"], [0, 1, None])

    await scene.js.update_stream(config, max_msgs=10, sealed=True)
    expect("the offset in a sealed stream", produce(scene, "d"), None)
    expect("the messages", await scene.stored(), [1, 2])


async def refusals(scene: Scene) -> None:
    """A setting that Walser does not serve gets an error with its name. A stream never takes over a topic."""
    async def expect_refusal(setting: str, subject: str, request: object) -> None:
        description = (await scene.api(subject, request)).get("error", {}).get("description", "")
        expect(f"whether the error {description!r} names {setting}", setting in description, True)

    for setting, value in REFUSED_IN_STREAMS.items():
        await expect_refusal(setting, f"STREAM.CREATE.{scene.name}", {"name": scene.name, setting: value})
    await scene.add_stream()
    await scene.publish("a")
    for setting, value in REFUSED_IN_CONSUMERS.items():
        await expect_refusal(setting, f"CONSUMER.CREATE.{scene.name}", {"stream_name": scene.name, "config": {setting: value}})
    await expect_refusal("no_erase", f"STREAM.MSG.DELETE.{scene.name}", {"seq": 1})
    expect("the messages", await scene.stored(), [1])

    scene.lab.walser("topic", "create", "taken")
    expect("a stream with a topic's name is refused", "error" in await scene.api("STREAM.CREATE.taken", {"name": "taken"}), True)
