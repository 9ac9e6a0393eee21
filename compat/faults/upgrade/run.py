"""Upgrades clusters of three released nodes under load, in several orders; `cargo xtask upgrade` runs it.

It fails if an acknowledged record is lost or doubled, an aborted one is read, a client reports an error that it does
not retry, or a node logs an error. The program installs what it needs, and restarts itself with the clients' Python.
"""

import argparse
import itertools
import os
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from faults.upgrade import release
from harness import install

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
    parser.add_argument("--release", action="append", choices=list(release.RELEASES),
                        help="upgrade only from this release; can be repeated")
    parser.add_argument("--old", type=program, metavar="PATH",
                        help="upgrade only from this binary of a release (default: each release, built from the history)")
    parser.add_argument("--new", type=program, metavar="PATH", default=str(install.WALSER),
                        help="the binary to upgrade to (default: the release build of this checkout)")
    parser.add_argument("--order", action="append", choices=ORDERS, help="run only this order; can be repeated")
    parser.add_argument("--rehearsal", action="store_true",
                        help="skip what the released binary cannot do, so that --new may name it too")
    parser.add_argument("--planted", action="store_true",
                        help="plant a loss and other faults after the upgrade, and succeed only if all are found")
    chosen = parser.parse_args()
    if chosen.old:
        chosen.release = chosen.release or [release.name_of(chosen.old)]
        if len(chosen.release) != 1 or None in chosen.release:
            parser.error(f"say with one --release which release {chosen.old} is")
    return chosen


def main() -> int:
    """Returns 0 if every order passes."""
    chosen = options()
    try:
        python = install.python_tool("upgrade-python", Path(__file__).with_name("requirements.txt")).ready() / "bin" / "python"
        if Path(sys.executable) != python:
            os.execv(python, [str(python), __file__, *sys.argv[1:]])
        olds = {name: chosen.old or release.binary(name) for name in chosen.release or release.RELEASES}
    except install.CannotInstall as error:
        print(f"✗ {error}")
        return 1
    # These need the client.
    from faults.upgrade import orders, planted

    failed = []
    with install.alone("upgrade"):
        for old, order in itertools.product(olds, chosen.order or ORDERS):
            name, released = f"{old}-{order}", release.RELEASES[old]
            print(name, flush=True)
            expected = planted.kinds(released) if chosen.planted else set()
            upgrade = orders.Upgrade(WORK / name, released, olds[old], chosen.new, chosen.rehearsal)
            findings = upgrade.run(orders.ORDERS[order], chosen.planted)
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
