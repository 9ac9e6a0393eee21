"""The nodes of Walser or of Apache Kafka with their default settings, and the load that runs against them."""

import json
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

from harness import brokers, install, publishing
from harness.lab import expect, until

HERE = Path(__file__).resolve().parent
WORK = install.RUNS / "endurance"
NAMES = ("Walser", "Kafka")
# With the default of five minutes, a node would hold 7 GB more.
SETTINGS = {"log.retention.check.interval.ms": "10000", "log.segment.delete.delay.ms": "0"}
Figures = dict[str, float]


class Kafka(brokers.KafkaBroker):
    """A node with the heap, the collector and the compilers of Kafka's start script."""

    def prepare(self) -> None:
        """Writes the settings, and formats a new folder for a quorum whose members are known."""
        listeners = f"PLAINTEXT://{self.bootstrap},CONTROLLER://127.0.0.1:{self.controller_port}"
        settings = {"process.roles": "broker,controller", "listeners": listeners, "advertised.listeners": listeners,
                    "controller.listener.names": "CONTROLLER", "log.dirs": self.data, **self.settings}
        self.properties.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        if not self.data.exists():
            arguments = ["format", "-t", "AAAAAAAAQACAAAAAAAAAAQ", "-c", str(self.properties)]
            install.run("formatting Kafka's folder", [*install.java("kafka.tools.StorageTool"), *arguments])

    def command(self) -> list[str]:
        program, *words = super().command()
        return [program, "-Xms1g", "-Xmx1g", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20",
                *(word for word in words if not word.startswith("-X"))]


class Servers:
    """Running nodes. `cleanup` ends them."""

    def __init__(self, name: str, count: int, cleanup: ExitStack, environments: Sequence[dict[str, str]] = (), *,
                 settings: Sequence[dict[str, str]] = (), work: Path = WORK) -> None:
        self.name, self.cleanup = name, cleanup
        kind = Kafka if name == "Kafka" else brokers.Broker
        self.nodes: list[Any] = [kind(work / f"node-{number}", SETTINGS) for number in range(1, count + 1)]
        self.bootstrap = ",".join(it.bootstrap for it in self.nodes)
        for number, node in enumerate(self.nodes, 1):
            cleanup.callback(shutil.rmtree, node.data, ignore_errors=True)
            cleanup.callback(node.kill)
            node.variables = environments[number - 1] if environments else {}
            node.settings |= settings[number - 1] if settings else {}
            if name == "Kafka":
                voters = ",".join(f"{at}@127.0.0.1:{it.controller_port}" for at, it in enumerate(self.nodes, 1))
                node.settings |= {"node.id": number, "controller.quorum.voters": voters, "offsets.topic.replication.factor": count}
                node.spawn()
            else:
                node.settings |= {"http.listeners": "", "rocketmq.listeners": ""}
                node.settings |= {"cluster.join": self.nodes[0].bootstrap} if number > 1 else {}
                node.start()
        until("all nodes", lambda: all(brokers.serving(it.port) for it in self.nodes), 180)

    def walser(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Runs a verb of Walser's command line, which speaks Kafka's protocol."""
        command = [str(brokers.Broker.binary), *words, f"--bootstrap-server={self.bootstrap}", "--output=json"]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    def create(self, topic: str, partitions: int, *settings: str) -> None:
        """Creates a topic with a replica on every node."""
        words = [f"--partitions={partitions}", f"--replication-factor={len(self.nodes)}", *(f"--config={it}" for it in settings)]
        # A node answers a moment before it may get replicas.
        until(f"the topic {topic}", lambda: self.walser("topic", "create", topic, *words).returncode == 0)

    def is_in_sync(self, topic: str) -> bool:
        """Whether every node is in sync in all partitions."""
        done = self.walser("topic", "describe", topic)
        return not done.returncode and all(len(it["in_sync"]) == len(self.nodes) for it in json.loads(done.stdout)[0]["partitions"])

    def load(self, mode: str, topic: str, *numbers: int) -> Iterator[Figures]:
        """The lines that Load.java prints. It has to succeed."""
        command = ["java", "-Xms2g", "-Xmx2g", "-Xmn1600m", "-XX:+UseSerialGC", f"-Dlog4j2.configurationFile={install.LOG4J}",
                   "-cp", install.classpath(), str(HERE / "Load.java"), mode, self.bootstrap, topic, *map(str, numbers)]
        with (WORK / "load.log").open("w") as log:
            process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log, text=True)
        self.cleanup.callback(process.kill)
        yield from (json.loads(line) for line in process.stdout or () if line.startswith("{"))
        expect("the load's last words", process.wait() and (WORK / "load.log").read_text()[-290:], 0)
        expect("errors in the logs", [line for node in self.nodes for line in node.complaints()], [])

    def megabytes_in_memory(self) -> float:
        """The largest anonymous memory of a node."""
        return max(publishing.anonymous_bytes(it.process.pid) for it in self.nodes if it.process) / 1e6

    def gigabytes_on_disk(self) -> float:
        """The size of the first node's files."""
        size = 0
        for path in self.nodes[0].data.rglob("*"):
            # Retention deletes files meanwhile.
            with suppress(FileNotFoundError):
                size += path.stat().st_blocks * 512
        return size / 1e9
