"""Starts the nodes of the Compose file and of the StatefulSet with their very arguments, variables, user and probes.

No container engine runs. Each node is a process in a network namespace, with a volume of its own, and /etc/hosts has the
names. So nothing here tests the engine's part: the image, published ports, DNS, volumes, and the disruption budget.
"""

import argparse
import json
import os
import shutil
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from faults.chaos import network
from harness import install
from packages.containers import manifests
from packages.containers.manifests import Container

# A tmpfs hides the machine's own /var/lib from this process and its children.
HOME = Path("/var/lib")
BINARY = HOME / "binary"
NODES_MAX = 4
SECONDS_MAX = 60


def until(what: str, holds: Callable[[], bool]) -> None:
    """Waits; raises TimeoutError."""
    ends = time.monotonic() + SECONDS_MAX
    while not holds():
        if time.monotonic() > ends:
            raise TimeoutError(f"not within {SECONDS_MAX} s: {what}")
        time.sleep(0.2)


class Fleet:
    """The containers of one file. Their numbers are those of their networks, from 1."""

    def __init__(self, name: str, containers: list[Container]) -> None:
        self.name, self.containers = name, dict(enumerate(containers, 1))
        self.running: dict[int, subprocess.Popen[bytes]] = {}
        self.logs = install.RUNS / "containers"
        self.logs.mkdir(parents=True, exist_ok=True)

    def _inside(self, number: int, command: list[str]) -> list[str]:
        user, group = manifests.image("USER").split(":")
        volume = HOME / f"{self.name}-{number}"
        volume.mkdir(exist_ok=True)
        os.chown(volume, int(user), int(group))
        variables = [f"{name}={value}" for name, value in self.containers[number].variables.items()]
        mount = f'mount --bind {volume} {manifests.image("VOLUME")} && cd / && exec "$@"'
        return network.inside(number, "unshare", "--mount", "sh", "-c", mount, "sh", "setpriv", f"--reuid={user}",
                              f"--regid={group}", "--clear-groups", "env", "-i", *variables, str(BINARY), *command[1:])

    def start(self, *numbers: int) -> None:
        """Starts containers. As in a cluster, a name resolves only once its container has been started."""
        for number in numbers:
            with open("/etc/hosts", "a", encoding="utf-8") as hosts:
                hosts.write(f"{network.address(number)} {self.containers[number].host}\n")
            with open(self.logs / f"{self.name}-{number}.log", "ab") as log:
                self.running[number] = subprocess.Popen(self._inside(number, self.containers[number].command),
                                                        stdout=log, stderr=log)

    def stop(self, number: int) -> None:
        """Stops a container as an engine does."""
        process = self.running.pop(number)
        process.terminate()
        assert process.wait(SECONDS_MAX) == 0, f"container {number} ended with code {process.returncode}"

    def answers(self, number: int) -> list[bool]:
        """What each health check and probe of a container finds."""
        container, found = self.containers[number], []
        assert self.running[number].poll() is None, f"container {number} has ended; its log is in {self.logs}"
        if container.check:
            found.append(subprocess.run(self._inside(number, container.check), capture_output=True, check=False).returncode == 0)
        for port, path in container.probes:
            try:
                urllib.request.build_opener(urllib.request.ProxyHandler({})).open(
                    f"http://{network.address(number)}:{port}{path}", timeout=5).close()
                found.append(True)
            except OSError:
                found.append(False)
        return found

    def until_healthy(self) -> None:
        """Waits for all running containers."""
        until("all are healthy", lambda: all(all(self.answers(number)) for number in self.running))

    def walser(self, *words: str, text: str = "") -> str:
        """Runs a command of a client in the same network."""
        return subprocess.check_output([BINARY, *words, "-b", f"{self.containers[1].host}:9092"], input=text, text=True)

    def nodes(self) -> Any:
        """The nodes in `walser cluster status`."""
        return json.loads(self.walser("cluster", "status", "-o", "json"))["nodes"]

    def live(self) -> None:
        """A first start in any order, a rolling restart, and a lost volume."""
        self.start(3)
        time.sleep(2)
        until("a node that waits is alive, but not ready", lambda: self.answers(3) in ([False], [True, True, False]))
        self.start(1, 2)
        self.until_healthy()
        self.walser("topic", "create", "orders", "--partitions", "8")
        self.walser("topic", "produce", "orders", text="one\n")
        for number in (3, 2, 1):
            self.stop(number)
            if number == 1:
                shutil.rmtree(HOME / f"{self.name}-1")
            self.start(number)
            self.until_healthy()
            until("all are in sync", lambda: "all its replicas in sync" in self.walser("cluster", "status"))
        assert self.walser("topic", "consume", "orders", "--from", "start") == "one\n"
        assert [node["state"] for node in self.nodes()] == ["alive"] * 3

    def close(self) -> None:
        """Stops all."""
        for number in list(self.running):
            self.stop(number)


def main() -> None:
    """Runs both files."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=install.WALSER, help="the broker to run")
    binary = parser.parse_args().binary.resolve()
    compose, kubernetes = manifests.load("compose.yaml"), manifests.load("kubernetes.yaml")
    network.enter()
    network.Network(NODES_MAX)
    network.command("mount", "-t", "tmpfs", "walser-volumes", str(HOME))
    Path(manifests.image("VOLUME")).mkdir()
    shutil.copy(binary, BINARY)
    (HOME / "hosts").write_text("127.0.0.1 localhost\n")
    network.command("mount", "--bind", str(HOME / "hosts"), "/etc/hosts")

    services = Fleet("compose", manifests.compose(compose))
    services.live()
    services.close()
    print("compose.yaml: ok", flush=True)

    pods = Fleet("kubernetes", manifests.pods(kubernetes, 1))
    pods.live()
    pods.start(4)
    until("a fourth pod has its share", lambda: [node["replicas"] for node in pods.nodes()] == [6] * 4)
    # As the guide says: Kubernetes would start a removed node again, so the pod goes first.
    pods.walser("cluster", "drain", "3")
    pods.stop(4)
    pods.walser("cluster", "remove", "3")
    until("the others have its replicas", lambda: [node["replicas"] for node in pods.nodes()] == [8] * 3)
    pods.close()
    print("kubernetes.yaml: ok")


if __name__ == "__main__":
    main()
