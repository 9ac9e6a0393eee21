"""Checks a move from RabbitMQ: definitions, policies, the management API, the exchanges of its plugins, and its tools.

It installs what it needs. Logs are in target/checks/from_rabbitmq. The checks in COMPARING start a real RabbitMQ.
"""

import argparse
import sys
from functools import partial
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parents[1]))

from harness import brokers, install, rabbitmq
from harness.lab import Outcomes, on_walser

PYTHON = install.python_tool("pairs-python", HERE.parents[1] / "clients" / "pairs" / "requirements.txt")
sys.path.insert(1, str(next(PYTHON.ready().glob("lib/python*/site-packages"))))

import api
import applications
import corners
import exchanges
import files
import logins
import meeting
import monitoring
import moving
import policies
import provisioning
from servers import Lab

import tools

QUICK = (*policies.ALL, *exchanges.ALL, *meeting.ALL, *logins.ALL, *files.ALL, *corners.ALL, provisioning.lasting_settings)
COMPARING = (moving.moving, api.api, *monitoring.ALL, *provisioning.ALL, *applications.ALL)
CHECKS = {it.__name__: it for it in (*QUICK, *COMPARING, *tools.ALL)}
GROUPS = {"quick": QUICK, "tools": tools.ALL, "applications": applications.ALL, "all": tuple(CHECKS.values())}


def main() -> None:
    """Exits with 1 if a check fails."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser to test")
    parser.add_argument("--nodes", type=int, choices=(1, 3), nargs="+", default=[1, 3])
    parser.add_argument("--check", choices=[*GROUPS, *CHECKS], nargs="+", default=["all"],
                        help="default: all; quick needs neither RabbitMQ nor Java")
    options = parser.parse_args()
    brokers.Broker.binary = options.binary.resolve()
    checks = [it for name in options.check for it in GROUPS.get(name) or [CHECKS[name]]]
    if any(it in COMPARING for it in checks):
        rabbitmq.isolate(lambda: [tool.ready() for check, tool in (tools.NEEDS | applications.NEEDS).items() if check in checks])
    # Each client has exceptions of its own.
    outcomes = Outcomes("", [Exception])
    for nodes in options.nodes:
        for check in checks:
            new_lab = partial(Lab, install.RUNS / "from_rabbitmq" / f"{check.__name__}-{nodes}", nodes)
            outcomes.attempt(check.__name__, nodes, partial(on_walser, new_lab, check))
    sys.exit(outcomes.has_failed())


if __name__ == "__main__":
    main()
