"""Checks the MQTT front end on one node and on three, and runs the portable checks against Mosquitto too.

It installs what it needs. Logs are in target/checks/mqtt. A complete run writes docs/results/mqtt.json.
"""

import argparse
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))

from clients.mqtt import (
    apps,
    connecting,  # noqa: F401
    crashes,
    framing,
    logins,
    messaging,  # noqa: F401
    page,
    rights,
    sessions,  # noqa: F401
    statements,
    walser_only,
)
from clients.mqtt.lab import Lab, Scene, start_mosquitto
from harness import brokers, install
from harness.lab import PEER, Outcomes, on_walser

OWN: list[Callable[[Lab], None]] = [walser_only.records, walser_only.neighbours, walser_only.operating, walser_only.limits,
                                    walser_only.slow, walser_only.newcomers, walser_only.floods, rights.rights, rights.hidden,
                                    rights.retired, rights.certificates, framing.websocket, logins.tokens, logins.storm, crashes.leftovers,
                                    crashes.clean_stop, crashes.kills]
CHECKS = ["statements", "exchange", "tools", *(it.__name__ for it in OWN), "failover"]
OUTCOMES = Outcomes("mosquitto")


def portable(work: Path, ports: list[int], size: int, options: argparse.Namespace) -> None:
    """The checks that any broker can take."""
    def play(case: statements.Case) -> None:
        name = case.check.__name__
        OUTCOMES.attempt(f"{name}-{case.version}", size, lambda it: case.check(Scene(name, ports, case.version, it)), is_quiet=True)

    if "statements" in options.check:
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(play, statements.ALL))
    for client in options.client if "exchange" in options.check else ():
        # conda-forge's Mosquitto has no WebSocket.
        for transport in apps.CLIENTS[client][1][:1 if size == PEER else None]:
            OUTCOMES.attempt(f"{client}-{transport}", size, partial(apps.exchange, work, ports=ports, client=client, transport=transport))
    if "tools" in options.check:
        OUTCOMES.attempt("tools", size, lambda _: apps.tools(ports))


def run(size: int, options: argparse.Namespace) -> None:
    """Runs the checks with so many nodes."""
    work = install.RUNS / "mqtt"

    def shared(lab: Lab) -> None:
        lab.start()
        portable(lab.work, lab.ports, size, options)

    if size == PEER:
        with ExitStack() as cleanup:
            portable(work / "mosquitto", [start_mosquitto(work / "mosquitto", cleanup)[0]], size, options)
        return
    checks: dict[str, Callable[[Lab], None]] = {"portable": shared} if set(CHECKS[:3]) & set(options.check) else {}
    checks |= {it.__name__: it for it in OWN if it.__name__ in options.check}
    checks |= {f"failover-{it}": partial(apps.failover, client=it) for it in options.client if "failover" in options.check}
    for name, check in checks.items():
        OUTCOMES.attempt(name, size, partial(on_walser, partial(Lab, work / f"{name}-{size}", size), check))


def main() -> None:
    """Exits with 1 if a check of Walser fails."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser to test")
    parser.add_argument("--nodes", type=int, choices=(1, 3, PEER), nargs="+", default=[1, 3, PEER], help="0 is Mosquitto")
    parser.add_argument("--client", choices=apps.CLIENTS, nargs="+", default=list(apps.CLIENTS))
    parser.add_argument("--check", choices=CHECKS, nargs="+", default=CHECKS)
    options = parser.parse_args()
    brokers.Broker.binary = options.binary.resolve()
    for size in options.nodes:
        run(size, options)
    if all(getattr(options, it) == parser.get_default(it) for it in ("nodes", "client", "check")):
        page.write(OUTCOMES.found)
    sys.exit(OUTCOMES.has_failed())


if __name__ == "__main__":
    main()
