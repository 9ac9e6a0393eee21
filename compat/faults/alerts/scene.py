"""Three nodes with two small disks each, and a Prometheus that has the packaged rules with shorter times."""

import json
import re
import subprocess
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from faults.chaos import network
from faults.chaos.cluster import NamespacedCluster, Setup
from faults.contract import api
from faults.contract.machine import FEW_PARTITIONS, Machine
from harness import brokers, install
from harness.lab import until

RULES = install.ROOT / "packaging" / "alerts.json"
NODES = 3
DISK_MEBIBYTES = 512
WHOLE_SECONDS_MAX = 90
# These replace every range, and every `for` that is not zero.
WINDOW_SECONDS, FOR_SECONDS = 10, 3
RETAINED_BYTES_MAX = 8000
SETTINGS = {"mqtt.rules": "rooms/=rooms", "mqtt.max.retained.bytes": str(RETAINED_BYTES_MAX)}
ADDRESS = "127.0.0.1:9090"


def shortened_rules() -> str:
    """The file of rules. Only the times differ from the packaged one."""
    document = json.loads(RULES.read_text(encoding="utf-8"))
    for rule in (it for group in document["groups"] for it in group["rules"]):
        rule["expr"] = re.sub(r"\[\d+[smhd]\]", f"[{WINDOW_SECONDS}s]", rule["expr"]).replace("36 * 3600", str(2 * WINDOW_SECONDS))
        rule["for"] = "0s" if rule["for"] == "0m" else f"{FOR_SECONDS}s"
    return json.dumps(document)


class Scene:
    """Starts everything. `cleanup` ends it."""

    def __init__(self, binary: Path, work: Path, net: network.Network, cleanup: ExitStack) -> None:
        numbers = tuple(range(1, NODES + 1))
        self.work = work
        self.nodes = [Machine(work / f"node-{it}", work / "disks" / str(it), it, Setup(binary, NODES, numbers)) for it in numbers]
        self.first = self.nodes[0]
        self.cluster = NamespacedCluster(list(self.nodes), DISK_MEBIBYTES, NODES, net)
        cleanup.callback(self.cluster.kill)
        for node in self.nodes:
            node.settings |= FEW_PARTITIONS | SETTINGS | {"remote.storage.url": f"file://{work}/bucket", "remote.log.manager.task.interval.ms": "500"}
            disk = node.disk.with_name(f"{node.number}-second")
            network.mount(disk, DISK_MEBIBYTES)
            node.more_data = [disk / "data"]
        # Topics with one replica are whole too.
        self.cluster.copies = 1
        self.heal()
        (work / "alerts.yml").write_text(shortened_rules(), encoding="utf-8")
        (work / "prometheus.yml").write_text(json.dumps({
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"}, "rule_files": ["alerts.yml"],
            "scrape_configs": [{"job_name": "walser", "static_configs": [{"targets": [f"{it.host}:{api.PORT}" for it in self.nodes]}]}],
        }), encoding="utf-8")
        with open(work / "prometheus.log", "wb") as log:
            server = subprocess.Popen(["prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=prometheus",
                                       f"--web.listen-address={ADDRESS}"], cwd=work, stderr=log)
        cleanup.callback(server.wait)
        cleanup.callback(server.kill)
        until("Prometheus", lambda: brokers.listening(int(ADDRESS.split(":")[1])) and api.ask(ADDRESS, "GET /-/ready").status == 200)
        until("the first scrapes", lambda: len(self._ask("query?query=walser_controller")["result"]) == NODES)

    def heal(self) -> None:
        """Starts the nodes that are down, and waits until all replicas are in sync."""
        self.cluster.start_together([it for it in self.cluster.nodes if it.process is None])
        self.cluster.wait(self.cluster.not_whole, WHOLE_SECONDS_MAX)

    def firing(self) -> set[str]:
        """The names of the alerts that fire."""
        return {it["labels"]["alertname"] for it in self._ask("alerts")["alerts"] if it["state"] == "firing"}

    def active(self) -> list[str]:
        """The labels of the alerts that fire or are pending."""
        return [str(it["labels"]) for it in self._ask("alerts")["alerts"]]

    def broken_rules(self) -> list[str]:
        """The errors of the last evaluation."""
        return [f"{it['name']}: {it.get('lastError')}" for group in self._ask("rules")["groups"] for it in group["rules"]
                if it["health"] != "ok"]

    @staticmethod
    def _ask(path: str) -> Any:
        return api.ask(ADDRESS, f"GET {path}").sure()["data"]
