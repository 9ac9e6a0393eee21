"""Checks what an operator sees against what real clients do: connections, backlogs, routes, traces, drops and `cluster check`.

It installs what it needs. Logs are in target/checks/insight. With three nodes, clients and commands use different ones.
"""

import argparse
import sys
from functools import partial
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parents[1]))

from harness import brokers, install
from harness.lab import Outcomes, on_walser

PYTHON = install.python_tool("pairs-python", HERE.parents[1] / "clients" / "pairs" / "requirements.txt")
sys.path.insert(1, str(next(PYTHON.ready().glob("lib/python*/site-packages"))))

from tools.insight import checks, size
from tools.insight.clients import Lab

CHECKS = {it.__name__: it for it in (*checks.ALL, size.size)}


def main() -> None:
    """Exits with 1 if a check fails."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser to test")
    parser.add_argument("--nodes", type=int, choices=(1, 3), nargs="+", default=[1, 3])
    parser.add_argument("--check", choices=CHECKS, nargs="+", default=[it.__name__ for it in checks.ALL], help="default: all but size")
    options = parser.parse_args()
    brokers.Broker.binary = options.binary.resolve()
    # Each client has exceptions of its own.
    outcomes = Outcomes("", [Exception])
    for nodes in options.nodes:
        for name in options.check:
            new_lab = partial(Lab, install.RUNS / "insight" / f"{name}-{nodes}", nodes)
            outcomes.attempt(name, nodes, partial(on_walser, new_lab, CHECKS[name]))
    sys.exit(outcomes.has_failed())


if __name__ == "__main__":
    main()
