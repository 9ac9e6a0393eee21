"""The scenarios of the `nats` tool. `apps.py` describes them."""

import asyncio
import itertools
import json
import os
import subprocess
import tempfile
import threading
from collections.abc import Awaitable, Callable
from contextlib import closing
from functools import cache

from clients.nats.scene import Scene, count
from clients.nats.wire import pub
from harness import brokers, natsserver
from harness.lab import PATIENCE_SECONDS, expect, until

program = cache(natsserver.tool)


def start(scene: Scene, *arguments: str, node: int | None = None, terminal: int | None = None) -> subprocess.Popen[str]:
    """Starts the tool without the user's contexts and variables. It prints to a pipe, unless it gets a terminal."""
    home = scene.cleanup.enter_context(tempfile.TemporaryDirectory())
    command = [str(program()), f"--server=nats://127.0.0.1:{scene.port(node=node)}", f"--timeout={PATIENCE_SECONDS}s"]
    process = subprocess.Popen([*command, *arguments], stdin=terminal or subprocess.DEVNULL, stdout=terminal or subprocess.PIPE,
                               stderr=subprocess.STDOUT, env={"HOME": home, "PATH": os.defpath}, text=True, start_new_session=True)
    scene.cleanup.enter_context(process)
    scene.cleanup.callback(brokers.kill_group, process)
    # Ends a read that waits for a line in vain.
    deadline = threading.Timer(3 * PATIENCE_SECONDS, process.kill)
    deadline.start()
    scene.cleanup.callback(deadline.cancel)
    return process


def output(process: subprocess.Popen[str], code: int = 0) -> str:
    """What the tool has printed at its end."""
    text = process.communicate(timeout=2 * PATIENCE_SECONDS)[0]
    expect(f"the exit code after {text[-200:]!r}", process.returncode, code)
    return text


def nats(scene: Scene, *arguments: str) -> str:
    """Runs the tool to its end."""
    return output(start(scene, *arguments)).strip()


def subscribed(scene: Scene, *arguments: str, node: int | None = None) -> subprocess.Popen[str]:
    """Starts `nats sub`, which reports its subscription after a flush."""
    process = start(scene, "sub", *arguments, node=node)
    first = process.stdout.readline() if process.stdout else ""
    expect("the first line", "Subscribing on" in first or first, True)
    return process


def received(process: subprocess.Popen[str]) -> list[str]:
    """The lines of the messages that `nats sub` has printed."""
    return [it for it in output(process).splitlines() if it and not it.startswith("[#")]


def await_responder(scene: Scene, subject: str) -> None:
    """Waits until each node finds a responder."""
    for node in range(len(scene.ports["nats"])):
        inbox = f"_INBOX.{scene.name}-{node}"
        with closing(scene.bare(f"SUB {inbox} 1", node=node)) as client:
            def is_served(inbox: str = inbox) -> bool:
                client.send(pub(subject, reply=inbox))
                return client.message().headers.get("NATS/1.0") != "503"

            until(f"a responder of {subject}", is_served)


def expect_in(text: str, part: str) -> None:
    """Fails unless the output has this part."""
    expect("the output", part if part in text else text, part)


def publish(scene: Scene) -> None:
    reader = subscribed(scene, scene.name, "--count=1000")
    nats(scene, "pub", scene.name, "{{Count}}", "--count=1000", "--quiet")
    expect("the messages", received(reader), [str(it + 1) for it in range(1000)])


def wildcards(scene: Scene) -> None:
    readers = [subscribed(scene, f"{scene.name}.{it}", "--count=2") for it in ("*.x", "a.>")]
    for tail in ("a", "b.x", "a.x.y", "b.y", "a.x"):
        nats(scene, "pub", f"{scene.name}.{tail}", tail)
    expect("the matches", [sorted(received(it)) for it in readers], [["a.x", "b.x"], ["a.x", "a.x.y"]])


def queue(scene: Scene) -> None:
    member = subscribed(scene, scene.name, "--queue=q", node=0)
    other = scene.bare(f"SUB {scene.name} q 1", f"SUB {scene.name}.end 2", node=0)
    scene.bare(node=1).do(*(pub(scene.name, b"%d" % it) for it in range(200)), pub(f"{scene.name}.end", b"end"))
    numbers = other.bodies()
    expect("whether both members get some", 0 < len(numbers) < 200, True)
    numbers += itertools.islice(filter(str.isdigit, map(str.strip, member.stdout or ())), 200 - len(numbers))
    expect("the messages of both members", sorted(map(int, numbers)), list(range(200)))


def headers(scene: Scene) -> None:
    reader = subscribed(scene, scene.name, "--count=1")
    nats(scene, "pub", scene.name, "hello", "--header=Color:red")
    expect("the message", received(reader), ["Color: red", "hello"])


def request(scene: Scene) -> None:
    start(scene, "reply", scene.name, "hello {{Request}}")
    await_responder(scene, scene.name)
    expect("the reply", nats(scene, "request", scene.name, "ada", "--raw"), "hello ada")


def unanswered(scene: Scene) -> None:
    expect_in(nats(scene, "request", scene.name, ""), "No responders are available")


def micro(scene: Scene) -> None:
    start(scene, "service", "serve", scene.name)
    await_responder(scene, f"{scene.name}.echo")
    expect("the reply", nats(scene, "request", f"{scene.name}.echo", "ada", "--raw"), "ada")
    found = json.loads(nats(scene, "service", "info", scene.name, "--json"))
    expect("the name", found["info"]["name"], scene.name)


def jetstream(scene: Scene) -> None:
    # Without JetStream, the tool exits with 1.
    nats(scene, "stream", "list")


async def counter(scene: Scene) -> None:
    for total in ("2", "4"):
        worker = await scene.worker(count)
        expect("the sum", await asyncio.to_thread(nats, scene, "request", f"{scene.name}.a", "2", "--raw"), total)
        await worker.connection.drain()


SCENARIOS: dict[str, Callable[[Scene], Awaitable[None] | None]] = {
    it.__name__: it for it in (publish, wildcards, queue, headers, request, unanswered, micro, jetstream, counter)}
