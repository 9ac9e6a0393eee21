"""Kills each node in turn under a client that publishes and consumes.

The client gets a name and the ports. It sends numbers through the exchange of this name to the queue of this name, and
prints `confirmed N` and `got N`. It stops publishing at a line of input, and closes its connections at the input's end.
"""

import subprocess
from collections.abc import Callable
from contextlib import ExitStack

import apps
from scene import Scene, play

from harness import brokers
from harness.history import lost
from harness.lab import PATIENCE_SECONDS, Lab, expect, until

STEP = 200


class Client:
    """A running client."""

    def __init__(self, lab: Lab, client: str, name: str) -> None:
        self.output = lab.work / f"{client}.out"
        with self.output.open("wb") as out, self.output.with_suffix(".log").open("wb") as log:
            self.process = subprocess.Popen([*apps.command(apps.RECOVERING[client]), name, *map(str, lab.ports["amqp"])],
                                            stdin=subprocess.PIPE, stdout=out, stderr=log, bufsize=0)
        lab.cleanup.callback(self.process.wait)
        lab.cleanup.callback(self.process.kill)

    def numbers(self, word: str) -> set[int]:
        """The numbers that it has printed behind a word."""
        expect("the exit code of the client", self.process.poll(), None)
        return {int(line.split()[1]) for line in self.output.read_text().split("\n")[:-1] if line.startswith(word)}

    def progress(self, when: str) -> None:
        """Waits until new messages are confirmed and have arrived."""
        goal = max(self.numbers("confirmed"), default=0) + STEP
        for word in ("confirmed", "got"):
            until(f"'{word} {goal}' {when}", lambda: max(self.numbers(word), default=0) >= goal)  # noqa: B023

    def finish(self) -> None:
        """Every confirmed message has to arrive."""
        assert self.process.stdin
        self.process.stdin.write(b"stop\n")
        until("the publisher to stop", lambda: self.numbers("stopped"))
        try:
            until("all messages", lambda: self.numbers("confirmed") <= self.numbers("got"))
        except RuntimeError:
            expect("confirmed messages that are lost", lost(sorted(self.numbers("confirmed")), self.numbers("got")), [])
        self.process.stdin.close()
        expect("the exit code of the client", self.process.wait(PATIENCE_SECONDS), 0)


def failover(lab: Lab, client: str) -> None:
    """Every confirmed message arrives. After a clean restart, acknowledged messages stay away and others return."""
    def declare(scene: Scene) -> None:
        scene.bound(scene.exchange("fanout", "q"))

    def settle(scene: Scene) -> None:
        # Only duplicates can be left.
        while (delivery := scene.admin.basic_get("failover-q")[0]) is not None:
            scene.admin.basic_ack(delivery.delivery_tag)
        scene.send("failover-q", "a b c d")
        scene.admin.basic_ack([scene.get(scene.admin, "failover-q").tag for _ in range(3)][1])

    def look(scene: Scene) -> None:
        scene.send("", "e", "failover-q")
        scene.holds("failover-q", "a c d e")

    def act(step: Callable[[Scene], None]) -> None:
        with ExitStack() as cleanup:
            play(step, lab.ports["amqp"], cleanup, "failover")

    lab.start()
    act(declare)
    app = Client(lab, client, "failover-q")
    app.progress("at the start")
    for node in lab.nodes:
        node.kill()
        if len(lab.nodes) > 1:
            app.progress(f"without {node.title}")
        node.start()
        lab.brokers.settle()
        app.progress(f"after the restart of {node.title}")
    app.finish()
    act(settle)
    lab.brokers.stop()
    for node in lab.nodes:
        node.spawn()
    until("the nodes", lambda: all(map(brokers.listening, lab.all_ports)) and lab.run("amqp", "queues").returncode == 0)
    lab.brokers.settle()
    act(look)
