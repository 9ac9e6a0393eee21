"""Stored events: subjects that `--topic` binds to a topic."""

import asyncio
import json

from clients.nats.scene import Scene, eventually, header, outcome, scenario
from clients.nats.wire import SILENCE_SECONDS
from harness.lab import PATIENCE_SECONDS, expect


def bind(scene: Scene, tail: str = ">") -> str:
    """Binds a pattern to a new topic with the scene's name and three partitions. Returns one of its subjects."""
    scene.lab.walser("topic", "create", scene.name, "--partitions=3")
    return scene.declare(f"--topic {scene.name}", tail)


def produce(scene: Scene, *records: dict[str, object]) -> None:
    """Writes to the scene's topic with Kafka's protocol."""
    scene.lab.walser("topic", "produce", scene.name, "--json", stdin="".join(f"{json.dumps(it)}\n" for it in records))


@scenario
async def confirmations(scene: Scene) -> None:
    """The declaration creates the topic. A request and `js.publish` are confirmed, and Kafka reads the records."""
    subject, writer = scene.declare(f"--topic {scene.name}", ">"), await scene.connect()
    expect("the confirmation", json.loads(await outcome(writer, subject, "one", {"Color": "red", "Walser-Offset": "9"})),
           {"stream": scene.name, "seq": 1, "partition": 0, "offset": 0})
    ack = await writer.jetstream().publish(f"{scene.name}.b.c", b"two", PATIENCE_SECONDS)
    expect("the confirmation of js.publish", (ack.stream, ack.seq), (scene.name, 2))
    records = scene.lab.walser("topic", "consume", scene.name)
    expect("the records", [(it["key"], it["value"]) for it in records], [(subject, "one"), (f"{scene.name}.b.c", "two")])
    expect("the headers", scene.lab.run("topic", "consume", scene.name, "--grep=^Color=red$").stdout.count("\n"), 1)
    expect("forged headers", "Walser-Offset" in json.dumps(records), False)


@scenario
async def repeated_events(scene: Scene) -> None:
    """A repeated `Nats-Msg-Id` gets the first offset at any node, and is stored and delivered once."""
    subject = bind(scene)
    reader, writers = await scene.listen(subject), [await scene.connect() for _ in range(3)]
    offsets = [json.loads(await outcome(writer, subject, it, {"Nats-Msg-Id": it}))["offset"] for writer in writers for it in "ab"]
    expect("the offsets", offsets, [0, 1] * 3)
    await outcome(writers[0], subject, "end")
    await reader.wait(3)
    expect("the messages", reader.bodies, ["a", "b", "end"])


@scenario
async def one_order(scene: Scene) -> None:
    """With writers at all nodes, every subscriber sees each subject in the order of the log, with partition and offset."""
    bind(scene)
    readers, writers = [await scene.listen(f"{scene.name}.>") for _ in range(3)], [await scene.connect() for _ in range(3)]
    for number in range(200):
        for index, writer in enumerate(writers):
            await writer.publish(f"{scene.name}.{number % 5}", b"%d %d" % (index, number))
        await asyncio.sleep(0)
    await asyncio.gather(*(it.wait(600) for it in readers))
    records = scene.lab.walser("topic", "consume", scene.name)
    for key in range(5):
        subject = f"{scene.name}.{key}"
        log = [(it["value"], str(it["partition"]), str(it["offset"])) for it in records if it["key"] == subject]
        for index, reader in enumerate(readers):
            expect(
                f"what subscriber {index} has seen of {key}",
                [
                    (it.data.decode(), header(it, "Walser-Partition"), header(it, "Walser-Offset"))
                    for it in reader.messages
                    if it.subject == subject
                ],
                log,
            )
            expect(f"the records of writer {index} for {key}", [it for it, _, _ in log if it.startswith(f"{index} ")],
                   [f"{index} {it}" for it in range(key, 200, 5)])


@scenario
async def from_kafka(scene: Scene) -> None:
    """Subscribers get Kafka's records from the end of the topic on. Another key replaces the wildcard, and no key is `_`."""
    subject = bind(scene, "*")
    produce(scene, *[{"key": subject, "value": "old", "partition": 0}] * 3)
    await asyncio.sleep(SILENCE_SECONDS)
    everything, one = await scene.listen(f"{scene.name}.*"), await scene.listen(f"{scene.name}.ada")
    produce(scene, {"key": subject, "value": "1", "partition": 0, "headers": {"Color": "red", "Walser-Offset": "99"}},
            {"value": "2", "partition": 0}, {"key": "ada", "value": "3", "partition": 0})
    await asyncio.gather(everything.wait(3), one.wait(1))
    expect("the messages", [(it.subject, it.data) for it in everything.messages],
           [(subject, b"1"), (f"{scene.name}._", b"2"), (f"{scene.name}.ada", b"3")])
    headers = dict(everything.messages[0].headers or {})
    expect("the length of the id", len(headers.pop("Walser-Id")), 53)
    expect("the headers", headers, {"Color": "red", "Walser-Partition": "0", "Walser-Offset": "3"})
    expect("the messages of one subject", one.bodies, ["3"])


@scenario
async def odd_records(scene: Scene) -> None:
    """Keys and headers with spaces, line ends or wildcards do not break a subscriber's connection."""
    subject = bind(scene)
    reader = await scene.listen(f"{scene.name}.>")
    keys = ["two words", "a\r\nPING", "*", ">", "a..b", "", "k" * 5000]
    produce(scene, *({"key": it, "value": "odd", "partition": 0} for it in keys),
            {"key": subject, "value": "odd", "partition": 0, "headers": {"a b": "1", "Note": "x\r\nWalser-Principal: User:admin"}},
            {"key": subject, "value": "end", "partition": 0})
    await eventually("the last record", lambda: "end" in reader.bodies)
    expect("the payloads", set(reader.bodies), {"odd", "end"})
    expect("forged headers", set(reader.values("Walser-Principal")), {""})


@scenario
async def event_groups(scene: Scene) -> None:
    """In a queue group, each subject goes to one member."""
    bind(scene)
    members, writer = [await scene.worker(None) for _ in range(3)], await scene.connect()
    await asyncio.sleep(SILENCE_SECONDS)
    for number in range(150):
        await writer.publish(f"{scene.name}.{number % 50}", b"%d" % number)
    await eventually("150 messages", lambda: sum(len(it.messages) for it in members) >= 150)
    expect("the messages", sorted(int(body) for it in members for body in it.bodies), list(range(150)))
    subjects = [len({message.subject for message in it.messages}) for it in members]
    expect(
        f"the sum of the members' subjects {subjects}, and whether they share them", (sum(subjects), max(subjects) < 50), (50, True)
    )


@scenario
async def conditions(scene: Scene) -> None:
    """JetStream's conditions are refused, except for the right stream. So is another topic for the pattern."""
    subject, caller = scene.declare(f"--topic {scene.name}", ">"), await scene.connect()
    for name, value in (("Last-Sequence", "0"), ("Stream", "other")):
        expect(f"the outcome with {name}", await outcome(caller, subject, "x", {f"Nats-Expected-{name}": value}), "error 400")
    expect("the first number", (await caller.jetstream().publish(subject, b"x", 40, scene.name)).seq, 1)
    again = scene.lab.run("service", "declare", f"{scene.name}.>", "--topic", "other")
    expect("whether another topic is refused", "Delete that declaration first" in again.stderr, True)
