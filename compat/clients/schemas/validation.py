"""Topics that demand an id of their subject. A cluster's topic has a partition at each node, so two are not at the registry."""

from base64 import b64encode
from functools import partial
from typing import Any

from clients.schemas.scene import Json, Scene, avro, framed, scenario
from harness.lab import PATIENCE_SECONDS, expect, until

DEMAND = "confluent.value.schema.validation=true"
REFUSED = "INVALID_RECORD"


def prepare(scene: Scene, setting: str = DEMAND) -> tuple[bytes, list[bytes]]:
    """Creates the topic. Returns a good value, and bad ones."""
    scene.create(setting)
    foreign = scene.registry.register(f"{scene.topic}-foreign", avro(name="Foreign"))
    return framed(scene.registry.register(scene.subject, avro())), [b"text", b"", b"\0\0", framed(2**30), framed(foreign)]


def partitions(scene: Scene) -> range:
    """The numbers of the topic's partitions."""
    return range(len(scene.registries))


@scenario
def through_kafka(scene: Scene) -> None:
    """Only an id of the subject and null pass, with each codec. An idempotent producer goes on after a refusal."""
    good, bad = prepare(scene)
    codecs = ("none", "gzip", "snappy", "lz4", "zstd")
    # The client sends a batch uncompressed unless compression makes it smaller.
    filler = {"filler": b"a" * 1000}
    for turn, codec in enumerate(codecs):
        producer = scene.producer({"compression.type": codec, "enable.idempotence": turn % 2 == 0})
        for partition in partitions(scene):
            values = [good, *(bad if partition == turn % len(scene.registries) and turn < 2 else bad[-1:]), None, good]
            expect(f"the outcomes with {codec} in partition {partition}",
                   [scene.send(producer, it, partition, headers=filler) for it in values],
                   [REFUSED if it in bad else "ok" for it in values])
    stored = 3 * len(codecs) * len(scene.registries)
    expect("the count of records", len(scene.records()), stored)


@scenario
def mixed_batch(scene: Scene) -> None:
    """One bad record keeps its whole batch out."""
    good, bad = prepare(scene)
    producer, errors = scene.producer({"linger.ms": 5000, "compression.type": "zstd"}), []
    scene.send(producer, good)
    for value in (good, bad[0], good):
        producer.produce(scene.topic, value, partition=0, on_delivery=lambda error, _: errors.append(error))
    producer.flush(PATIENCE_SECONDS)
    expect("which records have failed", [it is not None for it in errors], [True] * 3)
    expect("the count of records", len(scene.records()), 1)


def transact(scene: Scene, producer: Any, records: list[tuple[bytes, int]]) -> str:
    """Commits values to partitions, and returns `ok`. At the first error, it aborts and returns that error."""
    producer.begin_transaction()
    for value, partition in records:
        if (outcome := scene.send(producer, value, partition)) != "ok":
            producer.abort_transaction(PATIENCE_SECONDS)
            return outcome
    producer.commit_transaction(PATIENCE_SECONDS)
    return "ok"


@scenario
def in_transaction(scene: Scene) -> None:
    """A refused record makes its transaction abort, and the producer recovers."""
    good, bad = prepare(scene)
    producer, records = scene.producer({"transactional.id": scene.topic}), [(good, it) for it in partitions(scene)]
    producer.init_transactions(PATIENCE_SECONDS)
    expect("the outcome", transact(scene, producer, [*records, (bad[-1], 0)]), REFUSED)
    # librdkafka skips the sequence number of the refused record. It gets a new epoch only after a second abort.
    expect("whether one of two tries commits", any(transact(scene, producer, records) == "ok" for _ in range(2)), True)
    until("the committed records alone", lambda: scene.decoded() == [{"a": 5}] * len(records))


@scenario
def right_after_registering(scene: Scene) -> None:
    """A new id passes at once at every node, without a retry. That also holds after the node has refused it."""
    scene.create(DEMAND)
    producer = scene.producer({"retries": 0})
    for number in range(10):
        text = avro({"name": "b", "type": "int", "default": number}, name="Fresh")
        value = framed(scene.registry.register(f"{scene.topic}-{number}", text))
        expect("the outcomes before", {scene.send(producer, value, it) for it in partitions(scene)}, {REFUSED})
        scene.registry.register(scene.subject, text)
        expect("the outcomes after", {scene.send(producer, value, it) for it in partitions(scene)}, {"ok"})


@scenario
def keys(scene: Scene) -> None:
    """The setting for keys looks at keys alone, and at their own subject."""
    of_values, _ = prepare(scene, "confluent.key.schema.validation=true")
    good, producer = framed(scene.registry.register(f"{scene.topic}-key", '"int"')), scene.producer()
    expect("the outcomes", [scene.send(producer, b"text", key=it) for it in (good, None, b"text", of_values)],
           ["ok", "ok", REFUSED, REFUSED])
    expect("the decoded keys", [it.get("key_decoded") for it in scene.records()], [5, None])


@scenario
def through_http(scene: Scene) -> None:
    """Every node gives the same answers for every partition. A refusal names the subject."""
    good, bad = prepare(scene)
    line = f"POST /topics/{scene.topic}/records"
    for api in [scene.api for _ in scene.registries]:
        for partition in partitions(scene):
            place: Json = {"partition": partition}
            api(line, {"records": [place | {"value_base64": b64encode(good).decode()}, place | {"key": "gone"}]})
            api(line, {"records": [place | {"value": {"a": 5}}], "value_schema": {}})
            for value in bad:
                status, answer = api.ask(line, {"records": [place | {"value_base64": b64encode(value).decode()}]})
                expect(f"the status of {answer}, and whether it names the subject",
                       [status, scene.subject in str(answer)], [400, True])
    expect("the count of records", len(scene.records()), 3 * len(scene.registries) ** 2)


@scenario
def switched(scene: Scene) -> None:
    """The setting takes effect on a topic in use, and can be taken back."""
    scene.create()
    producer = scene.producer()
    for value, wanted in (("false", "ok"), ("true", REFUSED), ("false", "ok")):
        scene.lab.walser("topic", "alter", scene.topic, f"--config=confluent.value.schema.validation={value}")
        until(f"{wanted} with {value}", partial(has_outcome, scene, producer, wanted))


def has_outcome(scene: Scene, producer: Any, wanted: str) -> bool:
    """Whether a text has this outcome in all partitions."""
    return {scene.send(producer, b"text", it) for it in partitions(scene)} == {wanted}
