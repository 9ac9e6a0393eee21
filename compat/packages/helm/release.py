"""The release `walser` in a running cluster, and what an operator does to it."""

import json
import os
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from harness import install
from harness.lab import expect, until
from packages.helm.chart import CHART, Json, Refused, helm_program, output_of
from packages.helm.container import Container
from packages.helm.control import ControlPlane, kubectl
from packages.helm.kubelet import Kubelet
from packages.helm.names import DOMAIN

SERVICE = f"walser.{DOMAIN}"
OUTSIDE = "walser.outside.test"
PATIENCE_SECONDS = 300
# All nodes share one busy machine, so any of them can look slow.
SHARED_MACHINE = {f"slow.node.{it}.ms": 0 for it in ("stall", "sync", "delay")}


@contextmanager
def step(what: str) -> Iterator[None]:
    """Prints what has passed, and how long it took."""
    began = time.monotonic()
    yield
    print(f"ok {time.monotonic() - began:4.0f} s  {what}", flush=True)


def expect_refusal(words: str, attempt: Callable[[], object]) -> None:
    try:
        attempt()
    except Refused as error:
        if words not in str(error):
            raise
    else:
        raise RuntimeError(f"there was no refusal with '{words}'")


class Release:
    """`work` gets the logs, and `disks` the volumes."""

    def __init__(self, work: Path, disks: Path) -> None:
        self.work = work
        self.control = ControlPlane(work)
        self.kubelet = Kubelet(self.control, disks)
        self.authority = work / "ca.crt"
        self.password = ""

    def helm(self, verb: str, values: Json, *options: str) -> str:
        return output_of(helm_program(), verb, "walser", CHART, "--values=-", f"--timeout={PATIENCE_SECONDS}s", *options,
                         text=json.dumps(values))

    def install(self, values: Json) -> str:
        """Returns the notes."""
        return self.helm("install", {"settings": SHARED_MACHINE} | values, "--wait")

    def upgrade(self, values: Json, *, waits: bool = True) -> str:
        return self.helm("upgrade", values, "--reuse-values", *["--wait"] * waits)

    def follow_notes(self, notes: str) -> None:
        """Gets the authority and the password with the very commands that Helm has printed."""
        authority, password, *_ = (line for line in notes.splitlines() if " get secret " in line)
        subprocess.run(authority, shell=True, cwd=self.work, check=True)
        self.password = subprocess.check_output(password, shell=True, text=True)

    def command(self, *words: str, server: str = f"{SERVICE}:9092", password: str = "") -> list[str]:
        """A command that logs in as admin from outside the pods."""
        return ["env", f"WALSER_PASSWORD={password or self.password}", os.fspath(install.WALSER), *words, "--user=admin",
                f"--ca={self.authority}", f"--bootstrap-server={server}"]

    def walser(self, *words: str, text: str = "") -> str:
        return output_of(*self.command(*words), text=text)

    def container(self, number: int) -> Container:
        container = self.kubelet.nodes()[f"walser-{number}"].container
        assert container
        return container

    def status(self) -> Json:
        return json.loads(self.walser("cluster", "status", "--output=json"))

    def addresses(self) -> set[str]:
        return {it.network.address for it in self.kubelet.nodes().values()}

    def until(self, what: str, holds: Callable[[], object]) -> None:
        """A refusal counts as not yet."""
        def probe() -> bool:
            expect("the failures of the kubelet", self.kubelet.failures, [])
            with suppress(Refused):
                if holds():
                    return True
            time.sleep(1)
            return False

        until(what, probe, PATIENCE_SECONDS)

    def until_whole(self, count: int) -> None:
        """Waits until the pods and the members are the nodes below `count`, with all replicas in sync."""
        def is_whole() -> bool:
            status = self.status()
            members = sorted((it["node"], it["state"]) for it in status["nodes"])
            return members == [(it, "alive") for it in range(count)] and not status["under_replicated_partitions"]

        kubectl("rollout", "status", "statefulset/walser", f"--timeout={PATIENCE_SECONDS}s")
        self.until(f"{count} pods", lambda: len(self.kubelet.nodes()) == count)
        self.until(f"{count} nodes in sync", is_whole)

    @contextmanager
    def rollout(self) -> Iterator[None]:
        """Within it, each of three pods stops once, with the cluster's consent and while the others are ready."""
        addresses = self.addresses()
        self.kubelet.stops.clear()
        yield
        found = [(it.pod, it.hook.splitlines()[-1], it.exit_code, it.unready) for it in self.kubelet.stops]
        expect("the stops", found, [(f"walser-{it}", f"node {it} can stop", 0, []) for it in (2, 1, 0)])
        expect("addresses that stay", addresses & self.addresses(), set())
