"""Checks `walser export`: DuckDB reads its files, and must find exactly what the topic holds.

The program installs what it needs, and restarts itself with the Python that has it.
"""

import argparse
import importlib
import os
import signal
import sys
from contextlib import ExitStack
from functools import partial
from pathlib import Path

# In place of this directory, whose modules must not hide others.
sys.path[0] = str(Path(__file__).resolve().parents[2])

from harness import brokers, install
from harness.lab import PEER, Outcomes, on_walser

PYTHON = install.python_tool("export", Path(__file__).resolve().with_name("requirements.txt"))
# The function of each check, and the numbers of nodes that it runs on.
CHECKS = {
    "kills": ("contents.kills", (1, 3, PEER)),
    "pages": ("contents.pages", (1,)),
    "life": ("contents.life", (1, PEER)),
    "cut": ("contents.cut", (1,)),
    "restored": ("contents.restored", (1,)),
    "restarts": ("contents.restarts", (1,)),
    "avro": ("typed.avro", (1, 3)),
    "bytes": ("typed.kept_bytes", (1,)),
    "protobuf": ("typed.protobuf", (1,)),
    "json": ("typed.json_schema", (1,)),
    "memory": ("contents.memory", (1,)),
    "weblog": ("weblog.check", (1,)),
}
SLOW = ("memory", "weblog")


def run(name: str, size: int, scale: int, cleanup: ExitStack) -> None:
    """Runs one check on new nodes."""
    from tools.export.lake import Lake

    module, function = CHECKS[name][0].split(".")
    on_walser(partial(Lake, install.RUNS / "export" / f"{name}-{size}", size, scale=scale),
              getattr(importlib.import_module(f"tools.export.{module}"), function), cleanup)


def main() -> None:
    """Runs the chosen checks. One that fails against Apache Kafka fails the run too."""
    parser = argparse.ArgumentParser(description="Checks walser export with DuckDB.")
    parser.add_argument("--only", nargs="+", choices=CHECKS, help="the checks to run")
    parser.add_argument("--nodes", nargs="+", type=int, choices=(1, 3, PEER), help=f"the clusters; {PEER} is Apache Kafka")
    parser.add_argument("--short", action="store_true", help="one node, few kills, and no slow checks")
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser binary")
    options = parser.parse_args()
    if Path(sys.prefix) != PYTHON.ready():
        python = str(PYTHON.directory / "bin" / "python")
        os.execv(python, [python, *sys.argv])
    # Unwinds the stack, so that no process stays behind.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    brokers.Broker.binary = options.binary.resolve()
    outcomes = Outcomes("Apache Kafka", [Exception])
    with install.alone("export"):
        for name in options.only or [it for it in CHECKS if not (options.short and it in SLOW)]:
            for size in CHECKS[name][1]:
                if size in (options.nodes or ([1] if options.short else [1, 3, PEER])):
                    outcomes.attempt(name, size, partial(run, name, size, 1 if options.short else 5))
    sys.exit(outcomes.has_failed() or any(outcomes.found.values()))


if __name__ == "__main__":
    main()
