"""Checks that a slip opens no door and drops no message; `cargo xtask full slips` runs it.

The program installs its clients, and restarts itself with the Python that has them.
"""

import argparse
import os
import signal
import sys
from functools import partial
from pathlib import Path

sys.path[:] = [*sys.path[1:], str(Path(__file__).resolve().parents[2])]

from harness import brokers, install
from harness.lab import Outcomes, on_walser

PYTHON = install.python_tool("pairs-python", install.ROOT / "compat" / "clients" / "pairs" / "requirements.txt")


def main() -> None:
    """Runs the chosen checks."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", nargs="+", help="the names of the checks to run")
    parser.add_argument("--nodes", nargs="+", type=int, choices=(1, 3), default=[1, 3], help="the sizes of the clusters")
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser binary")
    options = parser.parse_args()
    if Path(sys.prefix) != PYTHON.ready():
        python = str(PYTHON.directory / "bin" / "python")
        os.execv(python, [python, *sys.argv])

    from faults.slips import advice, copies, doors, messages
    from faults.slips.site import Site

    # Unwinds the stack, so that no process stays behind.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    brokers.Broker.binary = options.binary.resolve()
    outcomes = Outcomes("", [Exception])
    for check, sizes in (doors.CHECKS | copies.CHECKS | messages.CHECKS | advice.CHECKS).items():
        name = check.__name__
        for size in sizes:
            if size in options.nodes and name in (options.only or [name]):
                new_site = partial(Site, install.RUNS / "slips" / f"{name}-{size}", size)
                outcomes.attempt(name, size, partial(on_walser, new_site, check))
    sys.exit(outcomes.has_failed())


if __name__ == "__main__":
    main()
