"""Checks the AMQP 0-9-1 front end on one node and on three, and runs the portable checks against RabbitMQ too.

It installs what it needs. Logs are in target/checks/amqp. A complete run writes docs/results/amqp.json.
"""

import argparse
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

# Last, so that `amqp` is Celery's client and not this folder.
sys.path.append(str(Path(__file__).resolve().parents[2]))

import apps

sys.path.append(apps.site_packages())

import commits
import consuming  # noqa: F401
import corners
import counts
import declaring  # noqa: F401
import disk
import edges  # noqa: F401
import errors  # noqa: F401
import failover
import frames  # noqa: F401
import guards
import leftovers
import limits  # noqa: F401
import operating
import page
import replay
import rights
import routing  # noqa: F401
import scene
import sending  # noqa: F401
import streams  # noqa: F401

from harness import brokers, install, rabbitmq
from harness.lab import PEER, Lab, Outcomes, on_walser

WORK = install.RUNS / "amqp"
# The checks that only Walser can take. Each function gets new nodes.
OWN = {"rights": [rights.rights], "vhosts": [rights.vhosts], "operating": [operating.operating], "disk": [disk.disk],
       "leftovers": [leftovers.leftovers], "guards": [guards.guards, guards.secured], "corners": [corners.corners],
       "counts": [counts.counts], "replay": [replay.replay],
       "replay-failover": [replay.replay_failover], "large-state": [counts.large_state],
       "commits": [commits.refusals, commits.crashes]}
CHECKS = ["scenarios", "programs", "failover", *OWN]
OUTCOMES = Outcomes("rabbitmq")


def scenarios(options: argparse.Namespace) -> list[scene.Check]:
    """The scenarios that are chosen: all, those of a file, or single ones."""
    return [it for it in scene.ALL if {"scenarios", it.__module__, it.__name__} & set(options.check)]


def portable(work: Path, ports: list[int], size: int, options: argparse.Namespace) -> None:
    """The checks that any broker can take."""
    def play(check: scene.Check) -> None:
        OUTCOMES.attempt(check.__name__, size, partial(scene.play, check, ports), is_quiet=True)

    if chosen := scenarios(options):
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(play, chosen))
        print(f"{sum(not OUTCOMES.found[it.__name__, size] for it in chosen)} of {len(chosen)} scenarios have passed", flush=True)
    for client in options.client if "programs" in options.check else ():
        if client in apps.PROGRAMS:
            OUTCOMES.attempt(client, size, partial(apps.run, work, client, ports))


def run(size: int, options: argparse.Namespace) -> None:
    """Runs the checks with so many nodes."""
    def shared(lab: Lab) -> None:
        lab.start()
        portable(lab.work, lab.ports["amqp"], size, options)

    has_programs = "programs" in options.check and any(it in apps.PROGRAMS for it in options.client)
    checks: dict[str, Callable[[Lab], None]] = {"portable": shared} if scenarios(options) or has_programs else {}
    if size == PEER:
        if checks:
            with ExitStack() as cleanup:
                portable(WORK / "rabbitmq", [rabbitmq.start(WORK / "rabbitmq", cleanup).ports["amqp"]], size, options)
        return
    checks |= {it.__name__: it for name in options.check for it in OWN.get(name, ()) if size > 1 or name not in ("leftovers", "replay-failover")}
    if "failover" in options.check:
        checks |= {f"failover-{it}": partial(failover.failover, client=it) for it in options.client if it in apps.RECOVERING}
    for name, check in checks.items():
        OUTCOMES.attempt(name, size, partial(on_walser, partial(Lab, WORK / f"{name}-{size}", size, protocols=["amqp", "stomp"]), check))


def prepare(options: argparse.Namespace) -> None:
    """Builds the chosen programs."""
    for check, programs in (("programs", apps.PROGRAMS), ("failover", apps.RECOVERING)):
        for client in options.client:
            if check in options.check and client in programs:
                apps.command(programs[client])


def main() -> None:
    """Exits with 1 if a check of Walser fails."""
    clients = list(apps.RECOVERING | apps.PROGRAMS)
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser to test")
    parser.add_argument("--nodes", type=int, choices=(1, 3, PEER), nargs="+", default=[1, 3, PEER], help="0 is RabbitMQ")
    parser.add_argument("--client", choices=clients, nargs="+", default=clients, help="for programs and failover")
    parser.add_argument("--check", nargs="+", default=CHECKS, help=f"{', '.join(CHECKS)}, a file of scenarios such as routing, or a scenario")
    options = parser.parse_args()
    if unknown := set(options.check) - {*CHECKS, *(name for it in scene.ALL for name in (it.__module__, it.__name__))}:
        parser.error(f"unknown checks: {', '.join(sorted(unknown))}")
    brokers.Broker.binary = options.binary.resolve()
    if PEER in options.nodes:
        rabbitmq.isolate(partial(prepare, options))
    for size in options.nodes:
        run(size, options)
    if all(getattr(options, it) == parser.get_default(it) for it in ("nodes", "client", "check")):
        page.write(OUTCOMES)
    sys.exit(OUTCOMES.has_failed())


if __name__ == "__main__":
    main()
