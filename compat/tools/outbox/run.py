"""Checks `walser outbox`, the Python package's inbox and `examples/once` with a real PostgreSQL.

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

# In place of this directory, and last, so that `rocketmq` is the client and not the folder of its checks.
sys.path[:] = [*sys.path[1:], str(Path(__file__).resolve().parents[2])]

from harness import brokers, install
from harness.lab import PEER, Outcomes, on_walser

sys.path += [str(install.ROOT / "examples" / "once"), str(install.ROOT / "packaging" / "python")]
PYTHON = install.python_tool("outbox", Path(__file__).resolve().with_name("requirements.txt"))
# The function of each check, and the numbers of nodes that it runs on.
CHECKS = {
    "rows": ("tables.rows", (1, PEER)),
    "names": ("tables.names", (1,)),
    "migrations": ("tables.migrations", (1,)),
    "rights": ("tables.rights", (1,)),
    "replica": ("tables.replica", (1,)),
    "detours": ("tables.detours", (1,)),
    "upgrade": ("guest.upgrade", (1,)),
    "modest_owner": ("guest.modest_owner", (1,)),
    "dumped": ("guest.dumped", (1,)),
    "partitions": ("guest.partitions", (1,)),
    "shut_out": ("guest.shut_out", (1,)),
    "types": ("guest.types", (1,)),
    "old_postgres": ("programs.on_old", (1,)),
    "new_postgres": ("programs.on_new", (1,)),
    "pooler": ("pooler.pooler", (1,)),
    "order": ("tables.order", (1,)),
    "backlog": ("tables.backlog", (1,)),
    "refusals": ("refusals.refusals", (1, PEER)),
    "doubt": ("refusals.doubt", (1,)),
    "flood": ("refusals.flood", (1,)),
    "outage": ("refusals.outage", (1,)),
    "self_signed": ("refusals.self_signed", (1,)),
    "logins": ("refusals.logins", (1,)),
    "steps": ("faults.steps", (1,)),
    "edited": ("faults.edited", (1,)),
    "stalled": ("faults.stalled", (3,)),
    "frozen": ("faults.frozen", (1,)),
    "wiped": ("faults.wiped", (1,)),
    "storm": ("faults.storm", (1, 3)),
    "inbox": ("receiving.inbox", (1,)),
    "first_calls": ("receiving.first_calls", (1,)),
    "java": ("receiving.java", (1,)),
    "ids": ("receiving.ids", (1, 3)),
    "recreated": ("receiving.recreated", (1,)),
    "shop": ("receiving.shop", (1,)),
    "examples": ("receiving.examples", (1,)),
    "speed": ("speed.measure", (1,)),
}
SLOW = ("frozen", "wiped", "java", "examples", "old_postgres", "new_postgres", "outage")


def run(name: str, size: int, cleanup: ExitStack) -> None:
    """Runs one check on new nodes."""
    from tools.outbox.site import Site

    module, function = CHECKS[name][0].split(".")
    on_walser(partial(Site, install.RUNS / "outbox" / f"{name}-{size}", size),
              getattr(importlib.import_module(f"tools.outbox.{module}"), function), cleanup)


def main() -> None:
    """Runs the chosen checks. One that fails against Apache Kafka fails the run too."""
    parser = argparse.ArgumentParser(description="Checks walser outbox with PostgreSQL.")
    parser.add_argument("--only", nargs="+", choices=CHECKS, help="the checks to run; `speed` runs only if it is named")
    parser.add_argument("--nodes", nargs="+", type=int, choices=(1, 3, PEER), help=f"the clusters; {PEER} is Apache Kafka")
    parser.add_argument("--short", action="store_true", help="one node, and no slow checks")
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser binary")
    options = parser.parse_args()
    if Path(sys.prefix) != PYTHON.ready():
        python = str(PYTHON.directory / "bin" / "python")
        os.execv(python, [python, *sys.argv])
    if not shutil.which("initdb") and not any(Path("/usr/lib/postgresql").glob("*/bin/initdb")):
        install.apt("postgresql")
    install.need("openssl", "openssl")
    # Unwinds the stack, so that no process stays behind.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    brokers.Broker.binary = options.binary.resolve()
    outcomes = Outcomes("Apache Kafka", [Exception])
    with install.alone("outbox"):
        for name in options.only or [it for it in CHECKS if it != "speed" and not (options.short and it in SLOW)]:
            for size in CHECKS[name][1]:
                if size in (options.nodes or ([1] if options.short else [1, 3, PEER])):
                    outcomes.attempt(name, size, partial(run, name, size))
    sys.exit(outcomes.has_failed() or any(outcomes.found.values()))


if __name__ == "__main__":
    main()
