"""MQTT, AMQP and NATS clients beside the faults.

The `devices.py` in the folders of MQTT and AMQP has their clients and rules. Those of NATS are in `clients/bank.py` and `bank.py`.
"""

import json
import os
import subprocess
import sys
from pathlib import Path

from faults.chaos import bank, network
from faults.chaos.cluster import NamespacedCluster, Unready
from harness import install

COMPAT = install.ROOT / "compat"
PIKA = install.python_tool("amqp-python", COMPAT / "clients" / "amqp" / "requirements.txt")
NATS_PY = install.python_tool("nats-python", COMPAT / "clients" / "nats" / "requirements.txt")
PORTS = {"MQTT": 1883, "AMQP": 5672, "NATS": 4222}


def command(protocol: str) -> list[str]:
    """What starts the clients of a protocol. Installs them if they are missing."""
    if protocol == "NATS":
        return [str(NATS_PY.ready() / "bin" / "python"), "-m", "faults.chaos.clients.bank"]
    python = PIKA.ready() / "bin" / "python" if protocol == "AMQP" else sys.executable
    return [str(python), str(COMPAT / "clients" / protocol.lower() / "devices.py")]


class Devices:
    """The clients of one protocol. They run in a process of their own."""

    def __init__(self, protocol: str, cluster: NamespacedCluster, *options: str) -> None:
        addresses = [f"{network.address(node.number)}:{PORTS[protocol]}" for node in cluster.nodes]
        self.process = subprocess.Popen([*command(protocol), *addresses, *options], text=True, cwd=COMPAT,
                                        stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=os.environ | {"PATIENCE_SECONDS": "90"})
        self.protocol, self.summary = protocol, f"{protocol}: no verdict"
        assert self.process.stdout
        if self.process.stdout.readline() != "ready\n":
            raise Unready(f"the {protocol} clients did not start")

    def finish(self) -> list[str]:
        """Lets the last messages arrive, and returns what is wrong."""
        lines = self.process.communicate()[0].splitlines()
        if self.process.returncode or not lines:
            return [f"the {self.protocol} clients have failed"]
        self.summary, *complaints = self.verdict(lines)
        return [f"{self.protocol}: {line}" for line in complaints]

    def verdict(self, lines: list[str]) -> list[str]:
        """A summary and the complaints, from what the clients have printed."""
        return lines


class Bank(Devices):
    """The NATS clients, with their services. Their history goes to the file `record`."""

    def __init__(self, cluster: NamespacedCluster, record: Path, doubles_leg: bool) -> None:
        self.node, self.record = cluster.nodes[0], record
        self.node.output("topic", "create", bank.TOPIC, "--partitions=3")
        self.node.output("service", "declare", f"{bank.TOPIC}.*", f"--topic={bank.TOPIC}")
        self.node.output("service", "declare", "account.*", "--keyed", "--durable", f"--timeout={bank.TIMEOUT_SECONDS}s")
        certificates = self.node.setup.certificates
        secured = [f"--certificates={certificates.directory}"] if certificates else []
        super().__init__("NATS", cluster, *secured, *["--double-leg"] * doubles_leg)

    def verdict(self, lines: list[str]) -> list[str]:
        records = map(json.loads, self.node.output("topic", "consume", bank.TOPIC, "-o", "json").splitlines())
        lines = lines + [f"stored {it['value']} {it['partition']} {it['offset']}" for it in records]
        self.record.write_text("\n".join(lines) + "\n", encoding="utf-8")
        history = bank.parse(lines)
        return [bank.summary(history), *(f"{kind}, {len(texts)} times: {texts[0]}" for kind, texts in bank.faults(history).items())]
