"""Checks the corners of RocketMQ's Remoting protocol that real clients reach only by chance: refusals, reconnects and late commits.

All checks but that of TLS use raw frames. It needs root for a network of its own. Logs are in target/checks/remoting-edges.
"""

import argparse
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parents[1]))

from clients.remoting import builds
from clients.remoting.corners import OPEN, PROTOCOL, SECURED, Case, Check, tls_only
from clients.rocketmq import apps
from harness import brokers, install
from harness.lab import Lab, Outcomes, expect

WORK = install.RUNS / "remoting-edges"
# Whatever a check raises is its failure.
OUTCOMES = Outcomes("peer", [Exception])


def run_stage(size: int, checks: list[Check], cleanup: ExitStack) -> None:
    """Runs checks one after the other, on three open nodes or on one with a login."""
    def play(check: Check, own: ExitStack) -> None:
        case = Case(check.__name__.replace("_", "-"), lab, own, tls_port)
        case.create(case.name)
        check(case)

    lab, tls_port = Lab(WORK / f"nodes-{size}", size, cleanup, [PROTOCOL]), brokers.free_port()
    if size == 1:
        # Only loopback exists in this network.
        lab.nodes[0].settings[f"{PROTOCOL}.listeners"] += f",0.0.0.0:{tls_port}"
        lab.start_secured()
    else:
        lab.start({"offsets.topic.num.partitions": "3"})
    for check in checks:
        OUTCOMES.attempt(check.__name__, size, partial(play, check))
    lab.brokers.stop()
    expect("errors in the logs", lab.brokers.complaints(), [])


def main() -> None:
    """Exits with 1 if a check fails."""
    names = [it.__name__ for it in OPEN + SECURED]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser to test")
    parser.add_argument("--check", nargs="+", choices=names, default=names)
    options = parser.parse_args()
    brokers.Broker.binary = options.binary.resolve()
    if tls_only.__name__ in options.check:
        builds.built("java5")
    apps.isolate([])
    with install.alone("remoting-edges"), ThreadPoolExecutor() as pool:
        for size, checks in ((3, OPEN), (1, SECURED)):
            if chosen := [it for it in checks if it.__name__ in options.check]:
                pool.submit(OUTCOMES.attempt, "servers", size, partial(run_stage, size, chosen), is_quiet=True)
    print(f"failed; see {WORK}" if OUTCOMES.has_failed() else "all passed")
    sys.exit(OUTCOMES.has_failed())


if __name__ == "__main__":
    main()
