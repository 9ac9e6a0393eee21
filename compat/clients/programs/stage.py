"""What every part needs: a cluster, Java programs, clients, and waiting with a deadline.

Owns all processes and clients of a part, and ends them when the part ends. A program or a node that ends by itself
fails the next wait.
"""

import contextlib
import json
import logging
import shutil
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any, Self

from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition

from harness import brokers, cluster, install
from harness.cache import Tool

HERE = Path(__file__).parent
PARTITIONS = 3
# For JVMs that start and rebalance on a busy machine.
WAIT_SECONDS_MAX = 300
# Clients report every connection that a killed node drops.
QUIET = logging.getLogger("clients")
QUIET.disabled = True


class Fault(Exception):
    """A check failed."""


def install_jars(directory: Path) -> None:
    """Fetches the jars and compiles the Streams application."""
    install.jdk()
    install.need("mvn", "maven")
    for profile in ("streams", "connect"):
        (directory / profile).mkdir()
        shutil.copy(HERE / "pom.xml", directory / profile)
        install.jars("Kafka's programs", directory / profile, f"-P{profile}")
    install.run("the Streams application", ["javac", "-proc:none", "-d", str(directory / "classes"),
                                            "-cp", f"{directory}/streams/lib/*", str(HERE / "Application.java")])


JARS = Tool("programs", [HERE / "pom.xml", HERE / "Application.java"], install_jars)


def expect(what: str, found: Any, expected: Any) -> None:
    """Fails with the first difference."""
    if found == expected:
        return
    if isinstance(found, list) and isinstance(expected, list):
        found, expected = dict(enumerate(found)), dict(enumerate(expected))
    if isinstance(found, dict) and isinstance(expected, dict):
        for key in [*expected, *found]:
            expect(f"{what}, {key}", found.get(key), expected.get(key))
    raise Fault(f"{what}: {found!r:.300} instead of {expected!r:.300}")


class Program:
    """A Java program that can be killed and started again."""

    def __init__(self, work: Path, name: str, arguments: list[str]) -> None:
        self.name = name
        self.out, self.log = work / f"{name}.out", work / f"{name}.log"
        jars, profile = JARS.ready(), "connect" if ".connect." in arguments[0] else "streams"
        self._command = ["java", *install.JVM_OPTIONS, "-Xmx512m", f"-Djava.io.tmpdir={work}",
                         f"-Dlog4j2.configurationFile={HERE / 'log4j2.properties'}",
                         "-cp", f"{jars}/classes:{jars}/{profile}/lib/*", *arguments]
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Starts it without waiting."""
        with open(self.out, "ab") as out, open(self.log, "ab") as log:
            self._process = subprocess.Popen(self._command, stdin=subprocess.DEVNULL, stdout=out, stderr=log,
                                             env=brokers.environment())

    def stop(self) -> None:
        """Sends SIGTERM and waits for the end."""
        if self._process is not None:
            self._process.terminate()
            self._process.wait(WAIT_SECONDS_MAX)
            self._process = None

    def kill(self) -> None:
        """Sends SIGKILL."""
        if self._process is not None:
            self._process.kill()
        self.stop()

    def check(self) -> None:
        """Fails if it has ended by itself."""
        if self._process is not None and (code := self._process.poll()) is not None:
            raise Fault(f"{self.name} ended with code {code}:\n{self.log.read_text(errors='replace')[-1500:]}")


def whole_lines(path: Path) -> list[str]:
    """The lines of a file that a program is still writing."""
    return path.read_text().split("\n")[:-1] if path.exists() else []


class Stage(contextlib.ExitStack):
    """The surroundings of one part."""

    def __init__(self, work: Path, nodes: int) -> None:
        super().__init__()
        shutil.rmtree(work, ignore_errors=True)
        self.work = work
        self.cluster: Any = cluster.Cluster(work, nodes)
        # Programs must create their topics themselves.
        self.cluster.settings["auto.create.topics.enable"] = "false"
        self.bootstrap: str = self.cluster.bootstrap
        self.nodes = nodes
        self._programs: list[Program] = []
        self._problems: list[str] = []
        self.callback(self.cluster.kill)

    def __enter__(self) -> Self:
        try:
            self.cluster.start()
        except BaseException:
            self.close()
            raise
        return self

    def walser(self, *arguments: str, at: str | None = None) -> Any:
        """Runs a `walser` command and returns its JSON."""
        command = [str(brokers.Broker.binary), *arguments, "-b", at or self.bootstrap, "-o", "json"]
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True,
                              timeout=WAIT_SECONDS_MAX, check=False)
        if done.returncode != 0:
            raise Fault(f"walser {' '.join(arguments)}: {done.stderr.strip()}")
        return json.loads(done.stdout)

    def create(self, topic: str, *settings: str, at: str | None = None) -> None:
        """Creates a topic with a replica on every node."""
        self.walser("topic", "create", topic, f"--partitions={PARTITIONS}",
                    f"--replication-factor={1 if at else self.nodes}",
                    *(f"--config={setting}" for setting in settings), at=at)

    def properties(self, name: str, settings: Mapping[str, object]) -> str:
        """Writes a properties file and returns its path."""
        path = self.work / f"{name}.properties"
        path.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        return str(path)

    def java(self, name: str, *arguments: str) -> Program:
        """Starts a main class."""
        program = Program(self.work, name, list(arguments))
        self._programs.append(program)
        self.callback(program.kill)
        program.start()
        return program

    def producer(self, settings: Mapping[str, Any] | None = None) -> Any:
        """An idempotent producer that partitions as Java's does. A record that it loses fails the part."""
        def delivered(error: object, _record: object) -> None:
            if error is not None:
                self._problems.append(f"a record was not written: {error}")

        return Producer({"bootstrap.servers": self.bootstrap, "enable.idempotence": True, "logger": QUIET,
                         "partitioner": "murmur2_random", "on_delivery": delivered, **(settings or {})})

    def follow(self, topic: str, settings: Mapping[str, Any] | None = None) -> list[tuple[float, Any]]:
        """A list that grows by the committed records of a topic, each with the time of its arrival."""
        consumer = Consumer({"bootstrap.servers": self.bootstrap, "group.id": "unused", "enable.auto.commit": False,
                             "check.crcs": True, "logger": QUIET, "auto.offset.reset": "error", **(settings or {})})
        self.callback(consumer.close)
        consumer.assign([TopicPartition(topic, number, OFFSET_BEGINNING) for number in range(PARTITIONS)])
        records: list[tuple[float, Any]] = []

        def poll() -> None:
            if (record := consumer.poll(0.2)) is not None:
                if record.error():
                    raise Fault(f"reading {topic}: {record.error()}")
                records.append((time.time(), record))

        self.enter_context(self.repeating(poll, 0))
        return records

    @contextlib.contextmanager
    def repeating(self, step: Callable[[], None], pause: float) -> Iterator[None]:
        """Repeats a step on another thread during a block."""
        done = threading.Event()

        def repeat() -> None:
            try:
                while not done.wait(pause):
                    step()
            except Exception as problem:  # noqa: BLE001 - the next wait reports it
                self._problems.append(repr(problem))

        thread = threading.Thread(target=repeat, daemon=True)
        thread.start()
        try:
            yield
        finally:
            done.set()
            thread.join(WAIT_SECONDS_MAX)

    def eventually(self, check: Callable[[], object]) -> None:
        """Repeats a check until it raises no Fault."""
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while True:
            self._check_alive()
            try:
                check()
                return
            except Fault as fault:
                if time.monotonic() > deadline:
                    raise Fault(f"after {WAIT_SECONDS_MAX} s, {fault}") from fault
            time.sleep(0.5)

    def progress(self, what: str, count: Callable[[], int], target: int) -> None:
        """Waits until a count has reached a target."""
        self.eventually(lambda: expect(what, min(count(), target), target))

    def kill_node(self, meanwhile: Callable[[], None], node: Any = None) -> None:
        """Kills a node and starts it again. `meanwhile` runs in between, if other nodes are left."""
        node = node or self.cluster.leading()
        node.kill()
        if self.nodes > 1:
            meanwhile()
        node.start()
        self.cluster.settle()

    def _check_alive(self) -> None:
        for program in self._programs:
            program.check()
        if self.cluster.ended() is not None:
            raise Fault(f"a node ended by itself:\n{self.cluster.tail()}")
        if self._problems:
            raise Fault(self._problems[0])

    def check_logs(self) -> None:
        """Fails if a node has logged an error."""
        self._check_alive()
        expect("errors in the logs of the nodes", self.cluster.complaints(), [])
