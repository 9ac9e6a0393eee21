"""A node that serves every way, on a machine whose clock and disks can go wrong (`machine.c`)."""

import json
import os
import re
import struct
from base64 import b64encode
from pathlib import Path
from typing import Any, NamedTuple

from faults.chaos import network
from faults.chaos.cluster import PORT, NamespacedNode, Setup
from faults.contract import api
from faults.contract.ways import table
from harness import install, preload
from harness.cache import Tool

SOURCE = Path(__file__).with_name("machine.c")
SHIM = Tool("contract-machine", [SOURCE], lambda directory: install.run(
    "machine.c", ["gcc", "-O2", "-shared", "-fPIC", "-o", str(directory / "machine.so"), str(SOURCE), "-ldl", "-lpthread"]))
BUDGET_BYTES = 256 << 20
MQTT_TOPICS = [*(topic for way in table.WAYS.values() if way.protocol == "mqtt" for topic in way.topics()), table.CREWS["mqtt-share"].jobs]
# Short times, so that an event takes seconds.
SETTINGS = {
    "queued.max.request.bytes": str(BUDGET_BYTES),
    "log.retention.check.interval.ms": "1000",
    "group.share.min.heartbeat.interval.ms": "1000",
    "group.share.heartbeat.interval.ms": "1000",
    "group.share.min.session.timeout.ms": "10000",
    "group.share.session.timeout.ms": "10000",
    "group.share.min.record.lock.duration.ms": "10000",
    "group.share.record.lock.duration.ms": "10000",
    "group.share.max.delivery.count.limit": "25",
    "group.share.delivery.count.limit": "25",
    "mqtt.rules": ",".join(f"{topic}/={topic}" for topic in MQTT_TOPICS),
}
FEW_PARTITIONS = dict.fromkeys([
    "offsets.topic.num.partitions", "transaction.state.log.num.partitions", "share.coordinator.state.topic.num.partitions",
    "mqtt.state.topic.num.partitions", "service.state.topic.num.partitions", "notify.state.topic.num.partitions"], "3")
# The name of a channel for notices, and of its application. Its receiver runs beside the clients.
HOOK, HOOK_ADDRESS = "hook", (network.address(network.CLIENTS), 8000)
CHANNEL = {"kind": "webhook", "apps": [HOOK], "url": "http://{}:{}/".format(*HOOK_ADDRESS), "retries": ["1s"] * 100,
           "secrets": [f"whsec_{b64encode(bytes(range(32))).decode()}"]}


class Faults(NamedTuple):
    """The `struct faults` of `machine.c`."""

    clock_seconds: int = 0
    dead_device: int = 0
    wasted_bytes: int = 0
    sync_ms: int = 0
    read_ms: int = 0

    def save(self, path: Path) -> None:
        """Overwrites the file in place, because a process may have mapped it."""
        path.touch()
        with open(path, "r+b") as file:
            file.write(struct.pack(f"{len(self)}q", *self))


class Machine(NamespacedNode):
    """One broker."""

    protocols = tuple(sorted({way.protocol for way in table.WAYS.values() if not way.needs_logins} - {"kafka"}))
    # The program of `examples/lines`, if the nodes run that.
    example: Path | None = None

    def __init__(self, work: Path, disk: Path, number: int, setup: Setup) -> None:
        super().__init__(work, disk, number, setup)
        preload.require_dynamic(setup.binary)
        self.host = network.address(number)
        # All nodes share the file, so that their settings do not differ.
        channels = work.with_name("channels.toml")
        channels.write_text(f"[{HOOK}]\n" + "".join(f"{key} = {json.dumps(value)}\n" for key, value in CHANNEL.items()), encoding="utf-8")
        self.settings |= SETTINGS | {"notify.channels.file": str(channels)}
        self._faults = work / "faults"
        self.suffer(Faults())

    def command(self) -> list[str]:
        *entering, separator = network.inside(self.number)
        preloaded = ["env", f"LD_PRELOAD={SHIM.directory / 'machine.so'}", f"MACHINE_FAULTS={self._faults}"]
        words = self._example_command() if self.example else super().command()[len(entering) + 1:]
        return [*entering, separator, *preloaded, *words]

    def _example_command(self) -> list[str]:
        settings = {"log.dirs": ",".join(map(str, [self.data, *self.more_data])), "node.id": self.number,
                    "cluster.join": ",".join(f"{network.address(it)}:{PORT}" for it in self.setup.join),
                    "listeners": f"PLAINTEXT://{self.bootstrap}", "allow.insecure.listeners": "true",
                    "protocols": ",".join(self.protocols)} | self.settings
        return [str(self.example), f"{self.host}:{table.LINES_PORT}", *(f"{key}={value}" for key, value in settings.items())]

    def suffer(self, faults: Faults) -> None:
        """Replaces the faults of its machine, also while it runs."""
        faults.save(self._faults)

    def web(self, request: str, body: Any = None) -> Any:
        """The answer of its HTTP API; raises OSError."""
        return api.ask(self.host, request, body).sure()

    def metrics(self) -> dict[str, float]:
        """Its samples, by name and labels; raises OSError."""
        lines = (it.rpartition(" ") for it in self.web("GET /metrics").splitlines() if not it.startswith("#"))
        return {name: float(value) for name, _, value in lines if name}

    def memory_bytes(self) -> int:
        """What it holds in memory, without files."""
        found = re.search(r"RssAnon:\s+(\d+)", self._process_file("status"))
        return int(found[1]) << 10 if found else 0

    def processor_seconds(self) -> float:
        """The processor time that it has used."""
        fields = self._process_file("stat").rpartition(")")[2].split()
        return sum(map(int, fields[11:13])) / os.sysconf("SC_CLK_TCK")

    def _process_file(self, name: str) -> str:
        process = self.process
        return Path(f"/proc/{process.pid}/{name}").read_text(encoding="utf-8") if process and process.poll() is None else ""
