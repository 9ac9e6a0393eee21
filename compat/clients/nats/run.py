"""Checks NATS and services on one node and on three, and runs the portable checks against nats-server too.

It installs what the chosen clients need. Logs are in target/checks/nats. A complete run writes docs/results/nats.json.
"""

import argparse
import logging
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parents[1]))

from harness import brokers, install, natsserver
from harness.lab import PEER, Lab, Outcomes, on_walser

# This folder has no __init__.py, so the package `nats` wins over it. It comes first so that it also wins over an installed one.
sys.path.insert(
    1, str(next(install.python_tool("nats-python", HERE / "requirements.txt").ready().glob("lib/python*/site-packages")))
)

from clients.nats import apps, page, scene
from clients.nats.plan import CASES, Case, Stage

WORK = install.RUNS / "nats"
OUTCOMES = Outcomes("nats-server")


def play_all(cases: list[Case], size: int, ports: scene.Ports, lab: Lab | None) -> None:
    """Runs scenarios side by side on the same servers."""
    def play(case: Case) -> None:
        OUTCOMES.attempt(case.title, size, partial(scene.play, case.check, case.name, ports, lab), is_quiet=len(cases) > 1)

    # Beside other threads, nats-py waits for the interpreter's lock at each of its 10,000 requests.
    alone = [it for it in cases if it.title == "python parallel"]
    with ThreadPoolExecutor(6) as pool:
        list(pool.map(play, [it for it in cases if it not in alone]))
    list(map(play, alone))
    if len(cases) > 1:
        passed = sum(not OUTCOMES.found[it.title, size] for it in cases)
        print(f"{f'nodes={size}' if size else OUTCOMES.peer} {cases[0].stage.name}: {passed} of {len(cases)} passed", flush=True)


def run(stage: Stage, cases: list[Case], size: int) -> None:
    """Starts the servers of a stage, and runs its scenarios."""
    def on_nodes(lab: Lab) -> None:
        stage.start(lab)
        play_all(cases, size, lab.ports, lab)

    def on_peer(cleanup: ExitStack) -> None:
        ports = natsserver.start(work, cleanup, stage.peer_settings).ports
        play_all(cases, size, {protocol: [port] for protocol, port in ports.items()}, None)

    work = WORK / f"{stage.name}-{size}"
    new_lab = partial(Lab, work, size, protocols=["nats", "nats.websocket"])
    OUTCOMES.attempt(f"servers of {stage.name}", size, partial(on_walser, new_lab, on_nodes) if size else on_peer, is_quiet=True)


def main() -> None:
    """Exits with 1 if a check of Walser fails."""
    clients, groups = ["frames", *apps.CLIENTS], list(dict.fromkeys(it.group for it in CASES))
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser to test")
    parser.add_argument("--nodes", type=int, choices=(1, 3, PEER), nargs="+", default=[1, 3, PEER], help="0 is nats-server")
    parser.add_argument("--client", choices=clients, nargs="+", default=clients, help="frames is a bare socket")
    parser.add_argument("--check", nargs="+", default=groups, help=f"{', '.join(groups)}, or names of scenarios")
    options = parser.parse_args()
    if unknown := set(options.check) - {*groups, *(it.name for it in CASES)}:
        parser.error(f"unknown checks: {', '.join(sorted(unknown))}")
    # asyncio warns whenever nats-py closes a connection with TLS.
    logging.getLogger("asyncio").setLevel(logging.ERROR)
    brokers.Broker.binary = options.binary.resolve()
    chosen = [it for it in CASES if it.client in options.client and {it.group, it.name} & set(options.check)]
    for client in dict.fromkeys(it.client for it in chosen):
        apps.command(client)
    for size in options.nodes:
        cases = [it for it in chosen if size in it.sizes]
        for stage in dict.fromkeys(it.stage for it in cases):
            run(stage, [it for it in cases if it.stage == stage], size)
    if not OUTCOMES.found:
        parser.error("no scenario has these nodes, clients and checks")
    if all(getattr(options, it) == parser.get_default(it) for it in ("nodes", "client", "check")):
        page.write(OUTCOMES)
    sys.exit(OUTCOMES.has_failed())


if __name__ == "__main__":
    main()
