"""Tries the limits of every protocol on one node; `cargo xtask full limits` runs it."""

import argparse
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

sys.path[0] = str(Path(__file__).resolve().parents[2])

from faults.bounds import churn, crowd, holders, memory, rights, shares, sizes, texts
from harness import brokers


def main() -> int:
    """Returns the exit code."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary)
    parser.add_argument("--quick", action="store_true", help="for CI: one small crowd of all protocols")
    parser.add_argument("only", nargs="*", help="only the checks whose names have one of these")
    chosen = parser.parse_args()
    brokers.Broker.binary = chosen.binary
    checks: dict[str, Callable[[], str]] = {"sizes": sizes.check, "texts": texts.check, "rights": rights.check}
    if not chosen.quick:
        checks |= {"holders": holders.check, "shares": shares.check, "churn": partial(churn.check, 100_000)}
        # It shows how much the two latencies differ without any crowd.
        checks["unread none"] = partial(memory.check, [], 0, 16)
        checks |= {f"unread {it}": partial(memory.check, [it], 200, 16) for it in crowd.KINDS}
    checks["unread all"] = partial(memory.check, list(crowd.KINDS), *((20, 8) if chosen.quick else (200, 30)))
    outcomes = []
    for name, check in checks.items():
        if any(it in name for it in chosen.only or [""]):
            try:
                print(f"✓ {name}: {check()}", flush=True)
                outcomes.append(True)
            except (AssertionError, OSError) as error:
                print(f"✗ {name}: {error}", flush=True)
                outcomes.append(False)
    return 0 if outcomes and all(outcomes) else 1


if __name__ == "__main__":
    sys.exit(main())
