"""Runs programs of scenarios against Walser and a peer, and saves the results.

A program takes PORT,PORT,… and the names of scenarios; without a name it runs all. AMQP_PORTS in its environment has the ports
for AMQP 0-9-1. It prints a line for each scenario with its name, its description and its failure, and tabs between them.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
import threading
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from harness import brokers, install, rabbitmq
from harness.cache import Tool
from harness.lab import PEER, Lab, Outcomes, expect, on_walser
from harness.results import outcome, publish

PROGRAM_SECONDS_MAX = 900
Ports = dict[str, list[int]]


@dataclass
class Program:
    """The scenarios of one client."""

    title: str
    # Installs the client, and returns the command that starts the program.
    command: Callable[[], list[str]]
    # The keys of its ports on Walser and on the peer.
    protocol: str
    peer_protocol: str
    # The descriptions of the scenarios that have run, by name.
    descriptions: dict[str, str] = field(default_factory=dict)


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


@dataclass
class Suite:
    """The checks of one protocol."""

    name: str
    programs: dict[str, Program]
    # Installs the peers other than RabbitMQ.
    install_peers: Callable[[], object]
    # Starts the peers that have these keys of ports.
    start_peers: Callable[[Path, ExitStack, set[str]], Ports]
    # The client that takes the failover check, and that check.
    failover: tuple[str, Callable[[Lab], None]]
    # The peers with their versions, for the page.
    peer: str
    outcomes: Outcomes = field(default_factory=partial(Outcomes, "peer"))

    def play(self, client: str, names: list[str], size: int, ports: Ports, work: Path) -> None:
        """Runs a program, and notes the outcome of each scenario."""
        program, failures, log = self.programs[client], [], work / f"{client}.log"
        own, amqp = (",".join(map(str, ports.get(it, []))) for it in (program.protocol if size else program.peer_protocol, "amqp"))
        where = f"nodes={size}" if size else "peer"
        with log.open("wb") as errors, subprocess.Popen([*program.command(), own, *names], stdout=subprocess.PIPE, stderr=errors,
                                                        env=os.environ | {"AMQP_PORTS": amqp}, encoding="utf-8") as process:
            timer = threading.Timer(PROGRAM_SECONDS_MAX, process.kill)
            timer.daemon = True
            timer.start()
            for line in process.stdout or ():
                name, program.descriptions[name], failure = line.rstrip("\n").split("\t")
                self.outcomes.found[f"{client} {name}", size] = failure
                failures.append(failure)
                if failure:
                    print(f"{where} {client} {name}: {'FAILED' if size else 'differs'}: {failure}", flush=True)
            timer.cancel()
        expect(f"the exit code of the program, whose log is {log}", process.returncode, 0)
        if not failures and not names:
            raise RuntimeError(f"the program has printed no scenario; its log is {log}")
        if failures:
            print(f"{where} {client}: {failures.count('')} of {len(failures)} passed", flush=True)

    def run(self, size: int, clients: list[str], checks: list[str]) -> None:
        """Runs the checks with so many nodes."""
        work = install.RUNS / self.name
        names = [] if "scenarios" in checks else [it for it in checks if it != "failover"]
        protocols = sorted({"amqp", *(it.protocol for it in self.programs.values())})

        def play_all(ports: Ports, logs: Path) -> None:
            def play(client: str, _: ExitStack) -> None:
                self.play(client, names, size, ports, logs)

            for client in clients:
                self.outcomes.attempt(client, size, partial(play, client), is_quiet=True)

        def on_peers(cleanup: ExitStack) -> None:
            play_all(self.start_peers(work / "peers", cleanup, {self.programs[it].peer_protocol for it in clients}), work / "peers")

        def on_nodes(lab: Lab) -> None:
            lab.start()
            play_all(lab.ports, lab.work)

        def with_lab(name: str, check: Callable[[Lab], None]) -> Callable[[ExitStack], None]:
            return partial(on_walser, lambda cleanup: Lab(work / f"{name}-{size}", size, cleanup, protocols), check)

        if checks != ["failover"]:
            self.outcomes.attempt("scenarios", size, with_lab("scenarios", on_nodes) if size else on_peers, is_quiet=True)
        if "failover" in checks and self.failover[0] in clients and size != PEER:
            self.outcomes.attempt("failover", size, with_lab("failover", self.failover[1]))

    def write(self) -> None:
        """Saves the results, and renders the page."""
        found = self.outcomes.found
        rows = [outcome(found, f"{client} {name}", program.title, it.removesuffix("."), name=name)
                for client, program in self.programs.items() for name, it in program.descriptions.items()]
        publish(self.name, [*rows, outcome(found, "failover", self.programs[self.failover[0]].title, "failover")], peer=self.peer)

    def main(self, description: str) -> None:
        """Exits with 1 if a check of Walser fails."""
        parser = argparse.ArgumentParser(description=description)
        parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser to test")
        parser.add_argument("--nodes", type=int, choices=(1, 3, PEER), nargs="+", default=[1, 3, PEER], help="0 is the peer")
        parser.add_argument("--client", choices=self.programs, nargs="+", default=list(self.programs))
        parser.add_argument("--check", nargs="+", default=["scenarios", "failover"],
                            help="scenarios, failover, or names of scenarios")
        options = parser.parse_args()
        brokers.Broker.binary = options.binary.resolve()
        if PEER in options.nodes:
            rabbitmq.isolate(lambda: (self.install_peers(), [self.programs[it].command() for it in options.client]))
        for size in options.nodes:
            self.run(size, options.client, options.check)
        known = {it for program in self.programs.values() for name in program.descriptions for it in (name, name.partition("-")[0])}
        if unknown := set(options.check) - known - {"scenarios", "failover"}:
            parser.error(f"no client has run {', '.join(sorted(unknown))}")
        if "scenarios" in options.check and (silent := [it for it in options.client if not self.programs[it].descriptions]):
            sys.exit(f"FAILED: no scenario has run for {', '.join(silent)}")
        if all(getattr(options, it) == parser.get_default(it) for it in ("nodes", "client", "check")):
            self.write()
        sys.exit(self.outcomes.has_failed())
