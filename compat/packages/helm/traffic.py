"""Runs a client of each protocol beside a scenario, and compares what was acknowledged with what was received."""

import itertools
import json
import os
import signal
import subprocess
from functools import partial

from harness import environments
from packages.helm.clients import CLIENTS
from packages.helm.release import SERVICE, Release

USER = "app"
PASSWORD = "battery-staple"
QUEUES = ("amqp", "amqp10", "stomp")


class Traffic:
    """The clients run from its construction on."""

    def __init__(self, release: Release, host: str = SERVICE, kafka_port: int = 9092) -> None:
        self.release = release
        self.host = host
        self.protocols = list(CLIENTS)
        self.processes: list[subprocess.Popen[bytes]] = []

        release.walser("user", "create", USER, "--password-stdin", text=PASSWORD)
        release.walser("acl", "allow", USER, "--all", "--topic=*", "--group=*", "--queue=by-*", "--exchange=*",
                       "--mqtt=#", "--subject=>")
        key = release.walser("user", "key", USER, "--password-stdin", text=PASSWORD).strip()
        login = {"user": USER, "password": PASSWORD, "key": key, "kafka_port": kafka_port}
        (release.work / "login.json").write_text(json.dumps(login))
        for protocol in self.protocols:
            self.declare(protocol)
        self.start()

    def declare(self, protocol: str) -> None:
        name = f"by-{protocol}"
        (self.release.work / protocol).mkdir()
        if protocol in QUEUES:
            self.release.walser("amqp", "queue", "declare", name)
        elif protocol == "nats":
            self.release.walser("service", "declare", f"{name}.>", "--topic", name)
        elif protocol != "mqtt":
            self.release.walser("topic", "create", name, f"--partitions={6 if protocol == 'kafka' else 1}")

    def start(self) -> None:
        python = environments.ALL_PROTOCOLS.directory / "bin" / "python"
        for protocol in self.protocols:
            folder = self.release.work / protocol
            variables = os.environ | {"GRPC_DEFAULT_SSL_ROOTS_FILE_PATH": str(self.release.authority), "HOME": str(folder),
                                      "XTASK_CACHE": str(environments.ALL_PROTOCOLS.directory.parents[1])}
            with open(folder / "log", "ab") as log:
                self.processes.append(subprocess.Popen([python, "-m", "packages.helm.clients", protocol, self.host, folder],
                                                       cwd=environments.COMPAT, env=variables, stdout=log, stderr=log,
                                                       start_new_session=True))

    def stop(self) -> None:
        while self.processes:
            process = self.processes.pop()
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()

    def bodies(self, protocol: str, file: str) -> set[str]:
        path = self.release.work / protocol / file
        return set(path.read_text().split()) if path.exists() else set()

    def stored(self, protocol: str) -> set[str]:
        """What the cluster has of a protocol's messages."""
        topic = "mqtt" if protocol == "mqtt" else f"by-{protocol}"
        return set(self.release.walser("topic", "consume", topic, "--from=start").split())

    def has_new_message(self, protocol: str, before: set[str]) -> bool:
        return bool((self.bodies(protocol, "acknowledged") - before) & self.bodies(protocol, "received"))

    def has_received(self, protocol: str, bodies: set[str]) -> bool:
        """NATS promises a subscriber nothing while it is away, so its messages count once they are in the topic."""
        return bodies <= (self.stored(protocol) if protocol == "nats" else self.bodies(protocol, "received"))

    def check(self) -> None:
        """Each protocol carries a new message, and has delivered all that were acknowledged until now."""
        acknowledged = {it: self.bodies(it, "acknowledged") for it in self.protocols}
        for protocol, bodies in acknowledged.items():
            self.release.until(f"a new message through {protocol}", partial(self.has_new_message, protocol, bodies))
            self.release.until(f"all acknowledged messages of {protocol}", partial(self.has_received, protocol, bodies))

    def print_totals(self) -> None:
        for protocol in self.protocols:
            times = sorted(int(it.rpartition("-")[2]) for it in self.bodies(protocol, "acknowledged"))
            pause = max(later - earlier for earlier, later in itertools.pairwise(times)) / 1e9
            print(f"{protocol:9} {len(times):5} messages acknowledged, longest pause {pause:.1f} s")
