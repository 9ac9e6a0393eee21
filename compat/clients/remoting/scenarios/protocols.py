"""The official gRPC client for Python and a Kafka client on the same topics, and what Walser's tools show of groups."""

import json
from typing import Any
from urllib.error import HTTPError
from urllib.request import urlopen

from clients.remoting.bridge import Delivery, Draft
from clients.remoting.scene import QUEUES, Scene, eventually, scenario, until
from clients.rocketmq import apps
from harness.lab import expect

# What the application for gRPC and `lab.produce` put on each message.
MARKS = ("t", "k", "v")


def marked(body: str) -> Draft:
    """A message with the same marks."""
    return Draft(body, tag="t", keys=["k"], properties={"p": "v"})


def marks(message: Delivery) -> tuple[str, ...]:
    """The tag, the key and the property."""
    return tuple(message.properties.get(it, "").strip() for it in ("TAGS", "KEYS", "p"))


def grpc_app(scene: Scene, *commands: str) -> Any:
    """Starts the application of compat/clients/rocketmq, and runs commands that have to succeed."""
    home = scene.site.work / scene.name
    home.mkdir()
    app = apps.Process(home / "grpc.out", [*apps.command("python", home), scene.site.grpc, scene.name, "", ""])
    scene.cleanup.callback(app.kill)
    app.tell("\n".join(commands))
    until("the gRPC client", lambda: len(app.lines("done", "failed")) == len(commands))
    expect("failures of the gRPC client", app.lines("failed"), [])
    return app


@scenario()
def grpc(scene: Scene) -> None:
    """Messages pass to and from a gRPC client with their id, tag, key and property."""
    group = f"{scene.name}-grpc"
    scene.site.prepare_group(group)
    consumer, app = scene.consumer(), grpc_app(scene, f"simple {group} {scene.name}", "normal modern")
    receipt, = scene.producer().send(marked("classic"))
    modern = consumer.gets(["modern", "classic"])["modern"]
    expect("the message from gRPC", (modern.id, marks(modern)), (app.lines("id modern")[0][2], MARKS))
    line = until("the message for gRPC", lambda: app.lines(f"got {group} classic"))[0]
    expect("the message for gRPC", (app.lines("id classic")[0][2], line[5]), (receipt.id, "/".join(MARKS)))


@scenario(on_peer=False)
def kafka(scene: Scene) -> None:
    """Messages pass to and from a Kafka client with their id, tag, key and property. An empty value arrives as the byte 0."""
    lab = scene.walser.lab
    receipt, = scene.producer().send(marked("classic"))
    record, = lab.consume(scene.name)
    headers = {name: value.decode() for name, value in record.headers()}
    expect("the record", (record.value(), record.partition(), record.offset()), (b"classic", receipt.queue, receipt.offset))
    expect("its headers", [headers.get(it) for it in ("rocketmq.id", "rocketmq.tag", "rocketmq.key", "p")], [receipt.id, *MARKS])
    lab.produce(scene.name, "kafka", "")
    got, again = (scene.consumer(group=f"{scene.name}-{it}", tags="t").gets(["classic", "kafka", ""]) for it in range(2))
    expect("the message from Kafka", marks(got["kafka"]), MARKS)
    expect("its id in another group", again["kafka"].id, got["kafka"].id)
    expect("different ids", len({it.id for it in got.values()}), 3)
    expect("messages with WALSER_EMPTY", [body for body, it in got.items() if "WALSER_EMPTY" in it.properties], [""])


def await_shown(scene: Scene, group: str, members: int, lag: int) -> None:
    """Waits until the command line and the HTTP API of every node show so many members and this lag."""
    def by_command() -> object:
        found = scene.walser.lab.walser("group", "describe", group)
        shown = found[0][0] if found and found[0] else None
        return shown and (len(shown["members"]), sum(it["lag"] or 0 for it in shown["offsets"]))

    def by_http(address: str) -> object:
        try:
            with urlopen(f"http://{address}/api/v1/groups/{group}", timeout=20) as answer:
                shown = json.load(answer)
        except HTTPError as error:
            return str(error)
        return len(shown["members"]), shown["lag"]

    eventually("members and lag in `walser group describe`", by_command, (members, lag))
    eventually("members and lag in the HTTP API", lambda: {by_http(it) for it in scene.walser.http}, {(members, lag)})


@scenario(on_peer=False, is_slow=True)
def shown(scene: Scene) -> None:
    """`walser group describe` and the HTTP API show the members and the lag of a group."""
    producer, members = scene.producer(), [scene.consumer(), scene.consumer()]
    producer.spread("read")
    eventually("the group's offsets", scene.committed, QUEUES)
    await_shown(scene, scene.name, 2, 0)
    for member in members:
        member.stop()
    producer.send("one", "two", "three")
    await_shown(scene, scene.name, 0, 3)


@scenario(clients=("java5",), on_peer=False, is_slow=True)
def shown_grpc(scene: Scene) -> None:
    """They do so for a group of gRPC clients too."""
    producer, app = scene.producer(), grpc_app(scene, f"simple {scene.name} {scene.name}")
    producer.spread("read")
    until("the messages for gRPC", lambda: len(app.lines("got ")) >= QUEUES)
    await_shown(scene, scene.name, 1, 0)
    # The application fails this message every time, so it stays in the lag.
    producer.send("poison")
    await_shown(scene, scene.name, 1, 1)
