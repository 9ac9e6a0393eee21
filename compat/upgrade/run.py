"""Upgrades a released cluster of three nodes under load, in several orders; `cargo xtask upgrade` runs it.

It fails if an acknowledged record is lost or doubled, an aborted one is read, a client reports an error that it does
not retry, or a node logs an error. The program installs what it needs, and restarts itself with the clients' Python.
"""

import argparse
import os
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from harness import install
from upgrade import release

WORK = install.RUNS / "upgrade"
ORDERS = ["leader-first", "leader-last", "rollback"]


def program(text: str) -> Path:
    """The path of a binary on the command line."""
    if not (Path(text).is_file() and os.access(text, os.X_OK)):
        raise argparse.ArgumentTypeError(f"{text} is not a program")
    return Path(text).absolute()


def options() -> argparse.Namespace:
    """The command line."""
    parser = argparse.ArgumentParser(prog="cargo xtask upgrade", description="Upgrades a released cluster under load.")
    parser.add_argument("--old", type=program, metavar="PATH",
                        help=f"the binary to upgrade from (default: commit {release.NAME}, built from the history)")
    parser.add_argument("--new", type=program, metavar="PATH", default=str(install.ROOT / "target" / "release" / "walser"),
                        help="the binary to upgrade to (default: the release build of this checkout)")
    parser.add_argument("--order", action="append", choices=ORDERS, help="run only this order; can be repeated")
    parser.add_argument("--rehearsal", action="store_true",
                        help="skip what the released binary cannot do, so that --new may name it too")
    parser.add_argument("--planted", action="store_true",
                        help="plant a loss and other faults after the upgrade, and succeed only if all are found")
    return parser.parse_args()


def main() -> int:
    """Returns 0 if every order passes."""
    chosen = options()
    try:
        python = install.PYTHON_CLIENTS.ready() / "bin" / "python"
        if Path(sys.executable) != python:
            os.execv(python, [str(python), __file__, *sys.argv[1:]])
        old = chosen.old or release.binary()
    except install.CannotInstall as error:
        print(f"✗ {error}")
        return 1
    # These need the client.
    from upgrade import orders, planted

    expected = planted.KINDS if chosen.planted else set()
    failed = []
    with install.alone("upgrade"):
        for name in chosen.order or ORDERS:
            print(name, flush=True)
            upgrade = orders.Upgrade(WORK / name, old, chosen.new, chosen.rehearsal)
            findings = upgrade.run(orders.ORDERS[name], chosen.planted)
            for kind, detail in findings:
                print(f"  {'found' if kind in expected else '✗'} {kind}: {detail}")
            kinds = {finding.kind for finding in findings}
            for kind in sorted(expected - kinds):
                print(f"  ✗ the checks did not find the planted fault `{kind}`")
            if kinds != expected:
                failed.append(name)
    print(f"✗ failed: {', '.join(failed)}; the nodes' logs and folders are in {WORK}" if failed else "✓ passed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
