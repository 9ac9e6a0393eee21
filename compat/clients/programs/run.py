"""Runs whole applications against Walser while processes are killed; `cargo xtask programs` runs it.

Each part gets its own cluster. The program installs what it needs, and restarts itself with the Python that has it.
"""

import argparse
import importlib
import os
import signal
import sys
import time
import traceback
from pathlib import Path

# In place of this directory, whose modules must not hide others.
sys.path[0] = str(Path(__file__).resolve().parents[2])

from harness import brokers, install

# The module and the function of each part.
PARTS = {
    "streams-classic": ("streams", "classic"),
    "streams": ("streams", "streams"),
    "connect": ("connect", "at_least_once"),
    "connect-exactly-once": ("connect", "exactly_once"),
    "mirror": ("mirror", "check"),
    "verifiable-classic": ("verifiable", "classic"),
    "verifiable": ("verifiable", "consumer"),
    "delay": ("delay", "check"),
    "dead-letters": ("dead_letters", "check"),
}


def options() -> argparse.Namespace:
    """The command line."""
    parser = argparse.ArgumentParser(prog="cargo xtask programs", description="Runs applications against Walser.")
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"of {', '.join(PARTS)}; all by default")
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser binary")
    parser.add_argument("--nodes", type=int, choices=(1, 3), default=3, help="the size of the cluster")
    chosen = parser.parse_args()
    if unknown := set(chosen.parts) - set(PARTS):
        parser.error(f"no part {', '.join(sorted(unknown))}; --help names all")
    return chosen


def passes(part: str, nodes: int) -> bool:
    """Runs one part and prints its outcome."""
    from clients.programs.stage import Fault, Stage

    module, function = PARTS[part]
    work, began = install.RUNS / "programs" / part, time.monotonic()
    try:
        with Stage(work, nodes) as stage:
            said = getattr(importlib.import_module(f"clients.programs.{module}"), function)(stage)
            stage.check_logs()
    except Exception as problem:  # noqa: BLE001 - a failed part does not stop the others
        is_plain = isinstance(problem, (Fault, brokers.BrokerFault, install.CannotInstall))
        print(f"✗ {part}: {problem if is_plain else traceback.format_exc()}\n    logs: {work}", flush=True)
        return False
    print(f"✓ {part} ({time.monotonic() - began:.0f} s): {said}", flush=True)
    return True


def main() -> None:
    """Runs the chosen parts."""
    chosen = options()
    if Path(sys.prefix) != install.PYTHON_CLIENTS.ready():
        os.execv(install.PYTHON, [str(install.PYTHON), *sys.argv])
    # Unwinds the stack, so that no process stays behind.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    brokers.Broker.binary = chosen.binary.resolve()
    with install.alone("programs"):
        outcomes = [passes(part, chosen.nodes) for part in chosen.parts or PARTS]
    sys.exit(0 if all(outcomes) else 1)


if __name__ == "__main__":
    main()
