"""What the checks of a protocol's front end share: nodes with its ports, waiting, outcomes, and tables of results.

Does not: know any protocol's frames or clients.
"""

import json
import os
import shutil
import subprocess
import time
import traceback
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any, TypeVar
from urllib.request import urlopen

from harness import brokers, cluster, install
from harness.cache import Tool

T = TypeVar("T")
L = TypeVar("L", bound="Lab")
PATIENCE_SECONDS = float(os.environ.get("PATIENCE_SECONDS", "40"))
# How long a change may take to reach all nodes, and a closed connection to leave the counts.
SPREAD_SECONDS = 1
# Stands for the peer among the numbers of nodes.
PEER = 0
PASSWORD = "a password for tests"


def expect(what: str, found: object, wanted: object) -> None:
    """Fails the check unless both are equal."""
    if found != wanted:
        raise RuntimeError(f"{what}: expected {wanted!s:.300}, found {found!s:.300}")


def until(what: str, probe: Callable[[], T], seconds: float = PATIENCE_SECONDS) -> T:
    """Waits for a true result."""
    end = time.monotonic() + seconds
    while not (result := probe()):
        if time.monotonic() > end:
            raise RuntimeError(f"waited in vain for {what}")
        time.sleep(0.05)
    return result


def from_conda(pin: str) -> Path:
    """The folder with the programs of a package of conda-forge."""
    def create(directory: Path) -> None:
        install.run(pin, ["micromamba", "create", "-y", "-q", "-p", str(directory / "env"), "-c", "conda-forge", pin])

    return Path(Tool(pin.partition("=")[0], [pin], create).ready()) / "env"


class Lab:
    """One node of Walser or three, which are not started yet. `cleanup` ends all processes.

    `ports[protocol]` has a port for each node, which the setting `PROTOCOL.listeners` names. HTTP always has one.
    """

    def __init__(self, work: Path, size: int, cleanup: ExitStack, protocols: Sequence[str]) -> None:
        shutil.rmtree(work, ignore_errors=True)
        self.work, self.cleanup = work, cleanup
        self.brokers: Any = brokers.Broker(work) if size == 1 else cluster.Cluster(work, size)
        self.nodes: list[Any] = getattr(self.brokers, "nodes", [self.brokers])
        self.ports = {protocol: [brokers.free_port() for _ in self.nodes] for protocol in ("http", *protocols)}
        self.all_ports = [port for ports in self.ports.values() for port in ports]
        self.http = [f"127.0.0.1:{port}" for port in self.ports["http"]]
        # The environment of the command line.
        self.login: dict[str, str] = {}
        for index, node in enumerate(self.nodes):
            listeners = {f"{protocol}.listeners": f"127.0.0.1:{ports[index]}" for protocol, ports in self.ports.items()}
            node.settings = node.settings | {"rocketmq.listeners": "", "share.coordinator.state.topic.num.partitions": "3"} | listeners
        cleanup.callback(self.brokers.kill)

    def start(self, settings: dict[str, str] | None = None) -> None:
        """Starts the nodes."""
        for node in self.nodes:
            node.settings |= settings or {}
        self.brokers.start()
        until("the ports", lambda: all(map(brokers.listening, self.all_ports)))

    def start_secured(self, has_second_listener: bool = False) -> str:
        """Starts the nodes with TLS and the user `admin`, as `--secure` does. Returns the file of their CA."""
        first = self.nodes[0]
        self.login = {"WALSER_CA": f"{first.data}/security/ca.pem", "WALSER_USER": "admin", "WALSER_PASSWORD": PASSWORD}
        for count, node in enumerate(self.nodes, 1):
            second = f",{node.second_listener}" if has_second_listener else ""
            node.settings |= {"listeners": f"SASL_SSL://{node.bootstrap}{second}", "admin.password": PASSWORD}
            if node is not first:
                node.join = subprocess.check_output([node.binary, "cluster", "token", "--data-dir", first.data], text=True)
            node.spawn()
            try:
                until(f"node {count}", self._are_ready)
            except RuntimeError as error:
                raise RuntimeError(f"{error}:\n{self.brokers.tail()}") from None
        return self.login["WALSER_CA"]

    def finish(self) -> None:
        """Stops the nodes, whose logs must have no error."""
        self.brokers.stop()
        expect("errors in the logs", self.brokers.complaints(), [])

    def _are_ready(self) -> bool:
        """Whether all nodes that were started have said so."""
        expect("the exit code of a node", self.brokers.ended(), None)
        return all("is ready" in it.log.read_text() for it in self.nodes if it.process)

    def run(self, *arguments: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Runs a command of the broker's command line."""
        command = [str(brokers.Broker.binary), *arguments, f"--bootstrap-server={self.brokers.bootstrap}", "--output=json"]
        return subprocess.run(command, input=stdin, capture_output=True, text=True, check=False, env=os.environ | self.login,
                              timeout=2 * PATIENCE_SECONDS)

    def walser(self, *arguments: str, stdin: str = "") -> Any:
        """What a command prints. It has to succeed."""
        done = self.run(*arguments, stdin=stdin)
        expect(f"walser {' '.join(arguments)}", done.returncode and done.stderr, 0)
        if arguments[1:2] == ("consume",):
            return [json.loads(line) for line in done.stdout.splitlines()]
        return json.loads(done.stdout or "null")

    def metric(self, series: str) -> int:
        """The sum of a series over all nodes."""
        lines = [line for http in self.http for line in urlopen(f"http://{http}/metrics").read().decode().splitlines()]
        return sum(int(line.split()[-1]) for line in lines if line.startswith(f"{series} "))


def on_walser(new_lab: Callable[[ExitStack], L], check: Callable[[L], None], cleanup: ExitStack) -> None:
    """Runs a check on new nodes, whose logs must have no error."""
    lab = new_lab(cleanup)
    check(lab)
    lab.finish()


def origin(error: BaseException) -> str:
    """The last lines of the checks that an exception has passed, innermost first."""
    frames = [it for it in traceback.extract_tb(error.__traceback__) if Path(it.filename).is_relative_to(install.ROOT / "compat")]
    return ", ".join(f"{Path(it.filename).name}:{it.lineno}" for it in frames[:-4:-1])


class Outcomes:
    """The results of a run. `errors` are what the clients raise; they fail a check instead of ending the run."""

    def __init__(self, peer: str, errors: Sequence[type[Exception]] = ()) -> None:
        self.peer = peer
        self.errors: tuple[type[Exception], ...] = (
            RuntimeError, OSError, subprocess.SubprocessError, brokers.BrokerFault, install.CannotInstall, *errors)
        # By the name of the check and the number of nodes. The text is empty if the check has passed.
        self.found: dict[tuple[str, int], str] = {}

    def attempt(self, name: str, size: int, check: Callable[[ExitStack], None], is_quiet: bool = False) -> None:
        """Runs a check, and notes its outcome."""
        began, outcome = time.monotonic(), ""
        try:
            with ExitStack() as cleanup:
                check(cleanup)
        except self.errors as error:
            outcome = str(error) if isinstance(error, (RuntimeError, brokers.BrokerFault, install.CannotInstall)) else ""
            outcome = outcome or f"{error!r} in {origin(error)}"
        except BaseException as error:
            # A pool of threads may drop the exception.
            self.found[name, size] = repr(error)
            print(f"{name}: FAILED: {error!r}", flush=True)
            raise
        self.found[name, size] = outcome
        if outcome or not is_quiet:
            verdict = f"{'differs' if size == PEER else 'FAILED'}: {outcome}" if outcome else "ok"
            where = self.peer if size == PEER else f"nodes={size}"
            print(f"{where} {name} ({time.monotonic() - began:.0f} s): {verdict}\n", end="", flush=True)

    def has_failed(self) -> bool:
        """Whether a check of Walser has failed, or no check has run."""
        if not self.found:
            print("FAILED: no check fits this choice", flush=True)
        return not self.found or any(outcome for (_, size), outcome in self.found.items() if size != PEER)


def table(rows: list[list[str]]) -> str:
    """A table in Markdown. The first row is the head."""
    return "".join(f"| {' | '.join(row)} |\n" for row in [rows[0], ["---"] * len(rows[0]), *rows[1:]])
