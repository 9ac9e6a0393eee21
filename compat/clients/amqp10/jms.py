"""Builds the programs for Qpid JMS, and kills nodes under one of them."""

import shutil
import subprocess
from contextlib import suppress
from pathlib import Path

from harness import install
from harness.cache import Tool
from harness.history import lost
from harness.lab import Lab, expect, until

SOURCES = Path(__file__).resolve().with_name("java")
# How many messages have to be sent between two events of a failover.
STEP = 20


def build(directory: Path) -> None:
    """Fetches the client, and compiles the programs."""
    install.jdk()
    install.need("mvn", "maven")
    shutil.copy(SOURCES / "pom.xml", directory)
    install.jars("Qpid JMS", directory)
    options = ["-proc:none", "-encoding", "UTF-8", "-Xlint:all,-path", "-Werror", "-cp", f"{directory}/lib/*", "-d", directory]
    install.run("the programs for Qpid JMS", ["javac", *options, *sorted(SOURCES.glob("*.java"))])


def command(main_class: str = "Main") -> list[str]:
    """What starts a program. It is built if it is missing."""
    folder = Tool("amqp10-java", sorted(SOURCES.glob("*.*")), build).ready()
    return ["java", *install.JVM_OPTIONS, "-Dfile.encoding=UTF-8", "-cp", f"{folder}:{folder}/lib/*", main_class]


def failover(lab: Lab) -> None:
    """Kills each node in turn while a program sends and receives. Every message whose send has returned must arrive."""
    lab.start()
    output = lab.work / "failover.out"
    with output.open("wb") as out, output.with_suffix(".log").open("wb") as log:
        process = subprocess.Popen([*command("Failover"), ",".join(map(str, lab.ports["amqp"]))], stdin=subprocess.PIPE, stdout=out,
                                   stderr=log, bufsize=0)
    lab.cleanup.callback(process.wait)
    lab.cleanup.callback(process.kill)

    def numbers(word: str) -> set[int]:
        expect(f"the exit code of the program, whose log is {log.name}", process.poll(), None)
        return {int(line.split()[1]) for line in output.read_text().split("\n")[:-1] if line.startswith(word)}

    def progress(when: str) -> None:
        for word in ("sent", "live"):
            goal = len(numbers(word)) + STEP
            until(f"{STEP} more messages ({word}) {when}", lambda: len(numbers(word)) >= goal)  # noqa: B023

    progress("at the start")
    for node in lab.nodes:
        node.kill()
        if len(lab.nodes) > 1:
            progress(f"while {node.title} is down")
        node.start()
        lab.brokers.settle()
        progress(f"after the restart of {node.title}")
    assert process.stdin
    process.stdin.write(b"\n")
    until("the end of the sends", lambda: numbers("stopped"))
    # The comparison below says what is missing.
    with suppress(RuntimeError):
        until("all messages", lambda: numbers("sent") <= numbers("live") & numbers("stored"))
    for queue in ("live", "stored"):
        expect(f"messages that the queue `{queue}` has lost", lost(sorted(numbers("sent")), numbers(queue)), [])
