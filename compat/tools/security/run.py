"""Secures brokers as operators do; `cargo xtask full security` calls it. Standard library only."""

import argparse
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from harness import brokers, install
from tools.admin.tools import Fault
from tools.security import clusters, java
from tools.security.shell import Shell

CHECKS = {"managed": clusters.managed, "own": clusters.own, "issued": clusters.issued, "front-ends": clusters.front_ends,
          "tools": java.tools, "oauth": java.oauth}


def main() -> int:
    """Runs the checks; returns how many failed."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", action="append", choices=list(CHECKS), help="only this check (may be repeated)")
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the broker to run")
    chosen = parser.parse_args()
    brokers.Broker.binary = chosen.binary.resolve()
    install.kafka()
    install.need("openssl", "openssl")
    failed = 0
    for name in chosen.only or CHECKS:
        shell = Shell(install.RUNS / "security" / name)
        try:
            CHECKS[name](shell)
            print(f"{name}: ok", flush=True)
        except Fault as error:
            print(f"{name}: FAILED: {error}", flush=True)
            failed += 1
        finally:
            shell.kill()
    return failed


if __name__ == "__main__":
    sys.exit(main())
