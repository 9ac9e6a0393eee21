"""The JetStream scenarios of the `nats` tool. `apps.py` describes them."""

import itertools
import json
import os
import pty
import re
import shlex
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Any

from clients.nats import tool
from clients.nats.scene import Scene
from clients.nats.tool import expect_in
from harness.lab import expect


def words(scene: Scene, line: str) -> list[str]:
    """Splits a command. NAME stands for the scene's stream or bucket, and REPLICAS for the number of nodes."""
    return shlex.split(line.replace("NAME", scene.name).replace("REPLICAS", str(len(scene.ports["nats"]))))


def nats(scene: Scene, line: str, code: int = 0) -> str:
    """Runs a command to its end, and returns its output."""
    return tool.output(tool.start(scene, *words(scene, line)), code).strip()


def on_terminal(scene: Scene, line: str) -> str:
    """Like `nats`, for a command that refuses to run without a terminal."""
    controller, terminal = pty.openpty()
    scene.cleanup.callback(os.close, controller)
    process = tool.start(scene, *words(scene, line), terminal=terminal)
    os.close(terminal)

    printed = b""
    # On Linux, the read fails once the tool has ended.
    with suppress(OSError):
        while part := os.read(controller, 4096):
            printed += part
    expect(f"the exit code after {printed[-200:]!r}", process.wait(), 0)
    return printed.decode()


def as_json(scene: Scene, line: str) -> Any:
    return json.loads(nats(scene, f"{line} --json"))


def rows(table: str) -> list[list[str]]:
    """The cells of a table that the tool has drawn."""
    return [[cell.strip() for cell in line.split("│")[1:-1]] for line in table.splitlines() if line.startswith("│")]


def row(table: str, first_cell: str) -> dict[str, str]:
    """One row of a table, by the titles of its columns."""
    titles, *others = (it for it in rows(table) if len(it) > 1)
    found = [dict(zip(titles, it, strict=True)) for it in others if it[0] == first_cell]
    expect(f"the number of rows for {first_cell} in {table}", len(found), 1)
    return found[0]


def fill(scene: Scene, letters: str) -> None:
    """Publishes a message for each letter, which is its body and the last token of its subject."""
    for letter in letters:
        nats(scene, f"pub --jetstream NAME.{letter} {letter}")


def stream_with(scene: Scene, letters: str) -> None:
    nats(scene, "stream add NAME --subjects=NAME.> --replicas=REPLICAS --defaults")
    fill(scene, letters)


def stored(scene: Scene) -> int:
    """The number of messages in the stream."""
    return int(as_json(scene, "stream info NAME")["state"]["messages"])


def streams(scene: Scene) -> None:
    stream_with(scene, "aabbc")
    nats(scene, "stream edit NAME --max-msgs=4 --force")
    expect_in(nats(scene, "stream info NAME"), "Maximum Messages: 4")
    expect_in(nats(scene, "stream ls"), scene.name)
    expect("the subjects", as_json(scene, "stream subjects NAME"),
           {f"{scene.name}.a": 1, f"{scene.name}.b": 2, f"{scene.name}.c": 1})

    nats(scene, "stream purge NAME --subject=NAME.b --force")
    expect("the messages after purging a subject", stored(scene), 2)
    nats(scene, "stream purge NAME --force")
    expect("the messages after purging all", stored(scene), 0)

    nats(scene, "stream rm NAME --force")
    expect("whether the stream is listed", scene.name in nats(scene, "stream ls --names"), False)


def publish(scene: Scene) -> None:
    stream_with(scene, "")
    command = "pub --jetstream NAME.a hello --header="
    expect_in(nats(scene, f"{command}Nats-Msg-Id:first"), "Sequence: 1")
    expect_in(nats(scene, f"{command}Nats-Msg-Id:first"), "Duplicate: true")
    expect_in(nats(scene, f"{command}Nats-Expected-Last-Sequence:1"), "Sequence: 2")
    expect_in(nats(scene, f"{command}Nats-Expected-Last-Sequence:1", code=1), "wrong last sequence: 2")


def pull(scene: Scene) -> None:
    stream_with(scene, "abc")
    nats(scene, "consumer add NAME worker --pull --defaults")
    nats(scene, "consumer edit NAME worker --max-deliver=5 --force")
    expect("the first message", nats(scene, "consumer next NAME worker --raw"), "a")
    expect("the second message", nats(scene, "consumer next NAME worker --raw --nak"), "b")
    expect("the rest", sorted(nats(scene, "consumer next NAME worker --raw --count=2").split()), ["b", "c"])

    info = as_json(scene, "consumer info NAME worker")
    expect("the limit of deliveries", info["config"]["max_deliver"], 5)
    expect("the deliveries", info["delivered"]["consumer_seq"], 4)
    expect("the consumers", nats(scene, "consumer ls NAME --names"), "worker")
    nats(scene, "consumer rm NAME worker --force")


def ordered(scene: Scene) -> None:
    stream_with(scene, "aba")
    reader = tool.start(scene, *words(scene, "sub NAME.a --all --count=3"))
    fill(scene, "ba")
    expect("the sequences", re.findall(r" seq: (\d+)", tool.output(reader)), ["1", "3", "5"])


def push(scene: Scene) -> None:
    stream_with(scene, "ab")
    nats(scene, "consumer add NAME worker --target=to.NAME --ack=explicit --defaults")
    reader = tool.start(scene, *words(scene, "sub to.NAME --ack --raw --count=3"))
    fill(scene, "c")
    expect("the messages", tool.output(reader).split(), ["a", "b", "c"])


def get(scene: Scene) -> None:
    stream_with(scene, "aba")
    expect("the subject", as_json(scene, "stream get NAME 2")["subject"], f"{scene.name}.b")
    expect("the last sequence", as_json(scene, "stream get NAME --last-for=NAME.a")["seq"], 3)
    expect_in(nats(scene, "stream get NAME 4", code=1), "10037")


def erase(scene: Scene) -> None:
    stream_with(scene, "abc")
    nats(scene, "stream rmm NAME 2 --force")
    expect_in(nats(scene, "stream get NAME 2", code=1), "10037")


def key_value(scene: Scene) -> None:
    def history() -> list[str]:
        return re.findall(r"PUT|DELETE|PURGE", nats(scene, "kv history NAME mode"))

    nats(scene, "kv add NAME --history=5 --replicas=REPLICAS")
    expect_in(nats(scene, "kv ls"), scene.name)
    watch = tool.start(scene, *words(scene, "kv watch NAME --history"))

    nats(scene, "kv put NAME mode slow")
    nats(scene, "kv update NAME mode fast 1")
    expect_in(nats(scene, "kv update NAME mode off 1", code=1), "wrong last sequence: 2")
    expect("the value", nats(scene, "kv get NAME mode --raw"), "fast")

    nats(scene, "kv create NAME color red")
    expect_in(nats(scene, "kv create NAME color blue", code=1), "key exists")

    nats(scene, "kv del NAME mode --force")
    expect("the history", history(), ["PUT", "PUT", "DELETE"])
    expect("the keys", nats(scene, "kv ls NAME"), "color")
    changes = itertools.islice(watch.stdout or (), 4)
    expect("the changes", [it.split()[-1] for it in changes], ["slow", "fast", "red", "mode"])

    nats(scene, "kv purge NAME mode --force")
    expect("the history after a purge", history(), ["PURGE"])
    nats(scene, "kv del NAME --force")


def objects(scene: Scene) -> None:
    folder = Path(scene.cleanup.enter_context(tempfile.TemporaryDirectory()))
    large = os.urandom(5_000_000)
    (folder / "original").write_bytes(large)

    nats(scene, "object add NAME --replicas=REPLICAS")
    nats(scene, f"object put NAME '{folder}/original' --name=large --no-progress")
    nats(scene, f"object get NAME large --output='{folder}/copy' --no-progress")
    expect("whether the copy is the same", (folder / "copy").read_bytes() == large, True)
    expect_in(nats(scene, "object ls"), scene.name)
    expect("the size", row(nats(scene, "object ls NAME"), "large")["Size"], "4.8 MiB")

    nats(scene, "object del NAME large --force")
    expect_in(nats(scene, "object ls NAME"), "No entries found")
    nats(scene, "object del NAME --force")


def reports(scene: Scene) -> None:
    stream_with(scene, "abc")
    nats(scene, "consumer add NAME worker --pull --defaults")
    nats(scene, "consumer next NAME worker --no-ack")

    stream = row(nats(scene, "stream report"), scene.name)
    expect("the stream's consumers and messages", [stream["Consumers"], stream["Messages"]], ["1", "3"])
    consumer = row(nats(scene, "consumer report NAME"), "worker")
    expect("the consumer's backlog", [consumer["Ack Pending"], consumer["Unprocessed"]], ["1", "2 / 66%"])
    account = nats(scene, "account info")
    expect(f"whether the account has streams in {account}", bool(re.search(r"Streams: [1-9]", account)), True)


def view(scene: Scene) -> None:
    stream_with(scene, "abc")
    page = on_terminal(scene, "stream view NAME")
    expect("the messages", re.findall(r"\[(\d)\] Subject: \S+\.(\w) ", page), [("1", "a"), ("2", "b"), ("3", "c")])


def bench(scene: Scene) -> None:
    options = "--stream=NAME --no-progress"
    # `--create` would ask for atomic batches, which Walser refuses.
    nats(scene, "stream add NAME --subjects=NAME --replicas=REPLICAS --defaults")
    nats(scene, f"bench js pub sync NAME --msgs=20 {options}")
    nats(scene, f"bench js pub async NAME --msgs=980 {options}")
    expect("the messages", stored(scene), 1000)

    for reader in ("ordered", "get sync"):
        expect_in(nats(scene, f"bench js {reader} --msgs=1000 {options}"), "msgs/sec")
    for reader in ("consume", "fetch"):
        expect_in(nats(scene, f"bench js {reader} --msgs=1000 {options}"), "msgs/sec")
        # Both use the same durable consumer.
        nats(scene, "consumer rm NAME nats-bench --force")
