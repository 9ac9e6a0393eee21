"""Checks that people come from Mosquitto or EMQX without changing a device: imports, bridges, special names and load balancers.

It installs what it needs. Logs are in target/checks/from_mosquitto. With three nodes, the clients use them in turn.
"""

import argparse
import sys
from functools import partial
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path[0] = str(HERE.parents[1])

from harness import brokers, install
from harness.lab import Outcomes, on_walser

PYTHON = install.python_tool("pairs-python", HERE.parents[1] / "clients" / "pairs" / "requirements.txt")
sys.path.insert(1, str(next(PYTHON.ready().glob("lib/python*/site-packages"))))

from peers.from_mosquitto import many, moving, proxy, special
from peers.from_mosquitto.clients import Lab

CHECKS = {it.__name__: it for it in (*moving.ALL, *special.ALL, *many.ALL, *proxy.ALL)}


def main() -> None:
    """Exits with 1 if a check fails."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser to test")
    parser.add_argument("--nodes", type=int, choices=(1, 3), nargs="+", default=[1, 3])
    parser.add_argument("--check", choices=CHECKS, nargs="+", default=list(CHECKS))
    parser.add_argument("--subscriptions", type=int, default=many.Size.count, help="of one session (default %(default)s)")
    options = parser.parse_args()
    brokers.Broker.binary, many.Size.count = options.binary.resolve(), options.subscriptions
    # Each client has exceptions of its own.
    outcomes = Outcomes("", [Exception])
    for nodes in options.nodes:
        for name in options.check:
            new_lab = partial(Lab, install.RUNS / "from_mosquitto" / f"{name}-{nodes}", nodes)
            outcomes.attempt(name, nodes, partial(on_walser, new_lab, CHECKS[name]))
    sys.exit(outcomes.has_failed())


if __name__ == "__main__":
    main()
