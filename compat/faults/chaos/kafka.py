"""A node of a real Apache Kafka cluster, in place of Walser's: `cargo xtask chaos --kafka` tests the harness with it."""

import signal
import subprocess
from pathlib import Path

from faults.chaos import network
from faults.chaos.cluster import PORT, NamespacedNode, Setup
from harness import brokers, install

CONTROLLER_PORT = 9093
CLUSTER_ID = "AAAAAAAAQACAAAAAAAAAAQ"


class KafkaNode(NamespacedNode):
    """A broker that is also a controller."""

    name = "kafka"
    ready_seconds_max = 180
    stop_seconds_max = 120
    is_walser = False

    def __init__(self, work: Path, disk: Path, number: int, count: int) -> None:
        super().__init__(work, disk, number, Setup(Path("java"), count, join=()))
        self.count = count
        self.properties = work / "server.properties"

    def prepare(self) -> None:
        """Writes the settings; formats the log directory before the first start."""
        own = network.address(self.number)
        copies = min(3, self.count)
        settings = {
            "process.roles": "broker,controller",
            "node.id": self.number,
            "controller.quorum.voters": ",".join(f"{n}@{network.address(n)}:{CONTROLLER_PORT}"
                                                 for n in range(1, min(3, self.count) + 1)),
            "listeners": f"PLAINTEXT://{own}:{PORT},CONTROLLER://{own}:{CONTROLLER_PORT}",
            "advertised.listeners": f"PLAINTEXT://{own}:{PORT}",
            "controller.listener.names": "CONTROLLER",
            "inter.broker.listener.name": "PLAINTEXT",
            "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT",
            "log.dirs": self.data,
            "default.replication.factor": copies,
            "min.insync.replicas": max(copies - 1, 1),
            "offsets.topic.num.partitions": 4,
            "offsets.topic.replication.factor": copies,
            "transaction.state.log.replication.factor": copies,
            "transaction.state.log.min.isr": max(copies - 1, 1),
            "broker.session.timeout.ms": 3000,
            "broker.heartbeat.interval.ms": 500,
            "replica.lag.time.max.ms": 3000,
            **self.settings,
        }
        self.properties.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        if not (self.data / "meta.properties").exists():
            done = subprocess.run(
                [*install.java("kafka.tools.StorageTool"), "format", "-t", CLUSTER_ID, "-c", str(self.properties)],
                stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=120, check=False,
            )
            if done.returncode != 0:
                raise brokers.BrokerFault(f"formatting a log directory failed:\n{done.stdout.decode(errors='replace')}")

    def command(self) -> list[str]:
        return network.inside(
            self.number, "java", "-Xmx384m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Xshare:auto",
            f"-Dlog4j2.configurationFile={install.LOG4J}", "-cp", install.classpath(), "kafka.Kafka", str(self.properties))

    def complaints(self) -> list[str]:
        """None: Kafka logs errors in normal operation, and it is not under test."""
        return []

    def clean_exit(self, code: int) -> bool:
        """The JVM ends with 128 + SIGTERM even after a clean stop."""
        return code in (0, 128 + signal.SIGTERM)
