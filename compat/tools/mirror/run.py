"""Checks `walser mirror` with Apache Kafka and with Walser as the source.

The program installs what it needs, and restarts itself with the Python that has it.
"""

import argparse
import importlib
import os
import signal
import subprocess
import sys
from contextlib import ExitStack
from functools import partial
from pathlib import Path

sys.path[0] = str(Path(__file__).resolve().parents[2])

from harness import brokers, install
from harness.lab import Outcomes, expect

# The module of each check, and its clusters: the kind and the size of the source, and the size of the mirror.
CHECKS = {
    "moving": ("moving", (("kafka", 1, 1), ("kafka", 1, 3), ("walser", 3, 3))),
    "settings": ("moving", (("kafka", 1, 1), ("walser", 1, 1))),
    "secured": ("moving", (("walser", 1, 1),)),
    "rate": ("moving", (("walser", 1, 1),)),
    "epochs": ("traps", (("walser", 1, 3),)),
    "producers": ("traps", (("walser", 1, 3),)),
    "forced": ("traps", (("walser", 1, 1), ("kafka", 1, 3))),
    "tombstones": ("traps", (("walser", 1, 1),)),
    "trims": ("traps", (("walser", 1, 3),)),
    "rewritten": ("traps", (("walser", 1, 1), ("kafka", 1, 1))),
    "hidden": ("traps", (("walser", 1, 3),)),
    "crashes": ("traps", (("walser", 1, 3),)),
    "held_up": ("waiting", (("walser", 1, 1), ("kafka", 1, 3))),
    "unconfirmed": ("waiting", (("kafka", 3, 1),)),
    "emptied": ("waiting", (("walser", 1, 1), ("kafka", 1, 1))),
    "paused": ("waiting", (("walser", 1, 1),)),
    "health": ("sources", (("walser", 1, 3),)),
    "overtaken": ("sources", (("walser", 1, 1), ("kafka", 1, 3))),
    "established": ("sources", (("walser", 1, 1),)),
    "compacted": ("sources", (("walser", 1, 3), ("kafka", 1, 1))),
    "unusable": ("sources", (("kafka", 1, 1),)),
    "files": ("sources", (("walser", 1, 1),)),
    "checklist": ("back", (("walser", 1, 1), ("kafka", 1, 3))),
    "there_and_back": ("back", (("walser", 1, 1), ("kafka", 1, 3))),
    "table_back": ("back", (("walser", 1, 1), ("kafka", 1, 1))),
    "diverged": ("back", (("walser", 1, 1),)),
    "two_runs": ("back", (("walser", 1, 3),)),
    "late_at_source": ("back", (("walser", 1, 1),)),
    "standby": ("standby", (("walser", 1, 1), ("walser", 3, 3))),
    "streams": ("streams", (("kafka", 3, 3),)),
    "speed": ("speed", (("kafka", 1, 1),)),
}
SHORT = {"moving": ("kafka", 1, 1), "secured": ("walser", 1, 1), "producers": ("walser", 1, 3), "standby": ("walser", 1, 1),
         "files": ("walser", 1, 1), "checklist": ("walser", 1, 1), "there_and_back": ("walser", 1, 1)}
# Each guard that `planted.rs` can switch off, and the check that has to fail then.
PLANTED = {"epochs": "epochs", "transactions": "forced", "tombstones": "tombstones", "comparison": "rewritten", "offsets": "forced",
           "hidden": "hidden", "reversal": "standby"}


def run(name: str, shape: tuple[str, int, int], cleanup: ExitStack) -> None:
    """Runs one check on new clusters, whose logs must have no error."""
    from tools.mirror.pair import Pair

    pair = Pair(install.RUNS / "mirror" / "-".join(map(str, (name, *shape))), shape, cleanup)
    getattr(importlib.import_module(f"tools.mirror.{CHECKS[name][0]}"), name)(pair)
    expect("errors in the logs", [it for side in (pair.old, pair.new) for it in side.brokers.complaints()], [])


def catch(guard: str, cleanup: ExitStack) -> None:
    """Runs a check without its guard."""
    os.environ["MIRROR_FAULT"] = guard
    try:
        run(PLANTED[guard], CHECKS[PLANTED[guard]][1][0], cleanup)
    except RuntimeError as error:
        print(f"    as it should: {str(error)[:200]}")
    else:
        raise RuntimeError("the check passes")


def main() -> None:
    """Runs the chosen checks."""
    parser = argparse.ArgumentParser(description="Checks mirrors of Kafka and of Walser.")
    parser.add_argument("--only", nargs="+", choices=CHECKS, help="the checks to run; `speed` runs only if it is named")
    parser.add_argument("--source", choices=("kafka", "walser"), help="only this kind of source")
    parser.add_argument("--short", action="store_true", help=f"only {', '.join(SHORT)}, each once")
    parser.add_argument("--planted", action="store_true", help="build with planted faults, which the checks have to find")
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser binary")
    options = parser.parse_args()
    if Path(sys.prefix) != install.PYTHON_CLIENTS.ready():
        os.execv(install.PYTHON, [str(install.PYTHON), *sys.argv])
    # Unwinds the stack, so that no process stays behind.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    brokers.Broker.binary, outcomes = options.binary.resolve(), Outcomes("", [Exception])
    if options.planted:
        subprocess.run(["cargo", "build", "--workspace", "--bin=walser", "--features=walser-mirror/planted"], cwd=install.ROOT, check=True)
        brokers.Broker.binary = install.ROOT / "target/debug/walser"
    with install.alone("mirror"):
        if options.planted:
            for guard in PLANTED:
                outcomes.attempt(f"without the guard for {guard}", 1, partial(catch, guard))
            sys.exit(outcomes.has_failed())
        for name in options.only or (SHORT if options.short else [it for it in CHECKS if it != "speed"]):
            for shape in [SHORT[name]] if options.short else CHECKS[name][1]:
                if options.source in (None, shape[0]):
                    outcomes.attempt(f"{name} from {shape[1]} of {shape[0]}", shape[2], partial(run, name, shape))
    sys.exit(outcomes.has_failed())


if __name__ == "__main__":
    main()
