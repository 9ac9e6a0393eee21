"""Runs programs of scenarios against Walser and a peer, so that each scenario is a test, and saves the results.

A program takes PORT,PORT,… and the names of scenarios; without a name it runs all. AMQP_PORTS in its environment has the ports
for AMQP 0-9-1. It prints a line for each scenario with its name, its description and its failure, and tabs between them.
"""

import os
import re
import shutil
import subprocess
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from harness import install
from harness.cache import Tool
from harness.lab import PEER, expect
from harness.results import Row, outcome

PROGRAM_SECONDS_MAX = 900
Ports = dict[str, list[int]]


@dataclass
class Program:
    """The scenarios of one client. A test's `check` is `CLIENT.SCENARIO`."""

    client: str
    title: str
    # Installs the client, and returns the command that starts the program.
    command: Callable[[], list[str]]
    # The keys of its ports on Walser and on the peer.
    protocol: str
    peer_protocol: str
    # The names of all its scenarios. pytest needs them before the client is installed.
    scenarios: Sequence[str]
    # The markers for what the client needs, and for what its peer needs.
    needs: Sequence[str] = ()
    peer_needs: Sequence[str] = ("rabbitmq", "root")
    # The descriptions of the scenarios that have run, by name.
    descriptions: dict[str, str] = field(default_factory=dict)

    def markers(self, nodes: int) -> list[str]:
        """The markers of its tests. CI runs the clients that need only Python, on three nodes."""
        if nodes == PEER:
            return [*self.needs, *self.peer_needs]
        return ["ci"] if nodes == 3 and not self.needs else list(self.needs)

    def play(self, checks: Collection[str], nodes: int, ports: Ports, work: Path) -> dict[str, str]:
        """Returns the failure of each check, which is empty if it has passed. The program must run exactly these checks."""
        names = [it.removeprefix(f"{self.client}.") for it in checks]
        # A complete run names none, so it reveals a scenario that `scenarios` lacks.
        arguments = [] if set(names) == set(self.scenarios) else names
        log = work / f"{self.client}.log"

        failures = {}
        for line in self._run(arguments, nodes, ports, log):
            name, description, failure = line.split("\t")
            self.descriptions[name] = description
            failures[f"{self.client}.{name}"] = failure

        expect(f"the checks without a verdict; the log is {log}", sorted(set(checks) - set(failures)), [])
        expect("the scenarios that the test file does not list", sorted(set(failures) - set(checks)), [])
        return failures

    def _run(self, names: list[str], nodes: int, ports: Ports, log: Path) -> list[str]:
        """The lines that the program prints."""
        def listed(protocol: str) -> str:
            return ",".join(map(str, ports.get(protocol, [])))

        command = [*self.command(), listed(self.peer_protocol if nodes == PEER else self.protocol), *names]
        with log.open("wb") as errors:
            done = subprocess.run(command, stdout=subprocess.PIPE, stderr=errors, env=os.environ | {"AMQP_PORTS": listed("amqp")},
                                  encoding="utf-8", timeout=PROGRAM_SECONDS_MAX, check=False)
        expect(f"the exit code of the program, whose log is {log}", done.returncode, 0)
        return [it for it in done.stdout.split("\n") if it]

    def rows(self, found: Mapping[tuple[str, int], str]) -> Iterator[Row]:
        """The results of its scenarios, in the order in which it has run them."""
        for name, description in self.descriptions.items():
            yield outcome(found, f"{self.client}.{name}", self.title, description.removesuffix("."), name=name)


def judge(failures: Mapping[str, str]) -> Callable[[str, object], None]:
    """Makes the failures of `Program.play` into checks for the fixture `side_by_side`."""
    def check(name: str, _cleanup: object) -> None:
        if failures[name]:
            raise RuntimeError(failures[name])

    return check


def pinned(path: Path, package: str) -> str:
    """The version of a package in a list of dependencies."""
    return str(re.findall(re.escape(package) + r"\D+([\d.]+)", path.read_text())[0])


def python_program(path: Path) -> list[str]:
    """The command for a program that needs the requirements beside it."""
    tool = install.python_tool(f"{path.parent.name}-python", path.parent / "requirements.txt")
    return [str(tool.ready() / "bin" / "python"), str(path)]


def node_program(source: Path) -> list[str]:
    """The command for the `app.ts` in a folder."""
    shared = Path(__file__).with_name("scenarios.ts")

    def build(directory: Path) -> None:
        install.need("npm", "npm")
        for path in files:
            shutil.copy(path, directory)
        for step in (["install", "--no-package-lock", "--no-audit", "--no-fund", "--ignore-scripts"], ["run", "build"]):
            install.run(f"the Node client for {source.parent.name}", ["npm", *step], cwd=directory)

    files = sorted({*source.glob("*.*"), shared})
    return ["node", str(Tool(f"{source.parent.name}-node", files, build).ready() / "app.js")]
