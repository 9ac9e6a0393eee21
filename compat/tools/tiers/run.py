"""Checks tiered storage and `walser backup` with SeaweedFS as the S3 server. It needs micromamba.

The program installs what it needs, and restarts itself with the Python that has it.
"""

import argparse
import importlib
import os
import shutil
import signal
import sys
from contextlib import ExitStack
from functools import partial
from pathlib import Path

sys.path[0] = str(Path(__file__).resolve().parents[2])

from harness import brokers, install
from harness.lab import Outcomes, expect
from tools.tiers.store import Store

PYTHON = install.python_tool("tiers", Path(__file__).resolve().with_name("requirements.txt"))
# The module of each check, and the numbers of nodes that it runs on.
CHECKS = {
    "reads": ("history", (1, 3)),
    "directory": ("history", (1,)),
    "transactions": ("history", (1, 3)),
    "gaps": ("history", (1,)),
    "delays": ("history", (1,)),
    "retention": ("history", (1, 3)),
    "settings": ("history", (1, 3)),
    "future": ("history", (1,)),
    "export": ("history", (1,)),
    "variables": ("history", (1,)),
    "logins": ("history", (1,)),
    "outage": ("faults", (1,)),
    "refused_reads": ("faults", (1, 3)),
    "slow": ("faults", (1,)),
    "unreliable": ("faults", (1,)),
    "losses": ("faults", (1,)),
    "forked": ("faults", (1,)),
    "copied": ("faults", (1, 3)),
    "cloned": ("faults", (1,)),
    "hasty": ("faults", (1,)),
    "staging": ("faults", (1,)),
    "bounded": ("faults", (1, 3)),
    "unread_loss": ("faults", (1,)),
    "deaths": ("faults", (3,)),
    "unclean": ("faults", (3,)),
    "unclean_delays": ("faults", (3,)),
    "restore": ("backups", (1, 3)),
    "tombstones": ("backups", (1,)),
    "damage": ("backups", (1,)),
    "trims": ("backups", (1,)),
    "diverged": ("backups", (3,)),
    "crossing": ("backups", (3,)),
    "rolled_back": ("backups", (1,)),
    "moved": ("backups", (1,)),
    "connector": ("backups", (1,)),
    "denials": ("backups", (1,)),
    "secrets": ("backups", (1,)),
    "deleted": ("restores", (1, 3)),
    "renamed": ("restores", (1,)),
    "resumed": ("restores", (1, 3)),
    "transfers": ("restores", (1, 3)),
    "history": ("restores", (3,)),
    "interrupted": ("nights", (1,)),
    "churn": ("nights", (1,)),
    "incomplete": ("nights", (3,)),
    "age": ("nights", (1,)),
    "pruning": ("nights", (1,)),
    "bad_night": ("nights", (1,)),
    "speed": ("speed", (1,)),
    "uploads": ("speed", (1,)),
    "join": ("speed", (3,)),
}
SHORT = ("reads", "transactions", "retention", "outage", "losses", "restore", "deleted", "pruning")
# These take minutes each.
LONG = ("bad_night", "speed", "uploads", "join")


def run(name: str, size: int, store: Store, cleanup: ExitStack) -> None:
    """Runs one check on new nodes, whose logs must have no other errors than it expects."""
    from tools.tiers.site import Site

    site = Site(install.RUNS / "tiers" / f"{name}-{size}", size, store, cleanup)
    getattr(importlib.import_module(f"tools.tiers.{CHECKS[name][0]}"), name)(site)
    site.brokers.stop()
    expect("errors in the logs", [it for it in site.brokers.complaints() if not any(words in it for words in site.expected)], [])


def main() -> None:
    """Runs the chosen checks."""
    parser = argparse.ArgumentParser(description="Checks tiered storage and backups with SeaweedFS.")
    parser.add_argument("--only", nargs="+", choices=CHECKS, help=f"the checks to run; {', '.join(LONG)} run only if they are named")
    parser.add_argument("--nodes", nargs="+", type=int, choices=(1, 3), help="the clusters")
    parser.add_argument("--short", action="store_true", help=f"one node, and only {', '.join(SHORT)}")
    parser.add_argument("--store", type=Path, default=install.RUNS / "tiers", help="where SeaweedFS gets its folder, such as /dev/shm")
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser binary")
    options = parser.parse_args()
    if Path(sys.prefix) != PYTHON.ready():
        python = str(PYTHON.directory / "bin" / "python")
        os.execv(python, [python, *sys.argv])
    # Unwinds the stack, so that no process stays behind.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    brokers.Broker.binary = options.binary.resolve()
    outcomes, work = Outcomes("", [Exception]), options.store / "seaweedfs"
    with install.alone("tiers"), ExitStack() as cleanup:
        shutil.rmtree(work, ignore_errors=True)
        store = Store(work)
        cleanup.callback(shutil.rmtree, work)
        cleanup.callback(store.process.wait)
        cleanup.callback(store.process.kill)
        store.wait()
        for name in options.only or (SHORT if options.short else [it for it in CHECKS if it not in LONG]):
            for size in CHECKS[name][1]:
                if size in (options.nodes or ([1] if options.short else [1, 3])):
                    outcomes.attempt(name, size, partial(run, name, size, store))
    sys.exit(outcomes.has_failed())


if __name__ == "__main__":
    main()
