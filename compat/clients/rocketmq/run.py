"""Checks the RocketMQ front end with the official clients, on one node and on three.

It installs what it needs, and restarts itself with the Python that has it. Logs are in target/checks/rocketmq.
It needs root, for a network of its own.
"""

import argparse
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

# Last, so that `rocketmq` is the client and not this folder.
sys.path.append(str(Path(__file__).resolve().parents[2]))

from clients.rocketmq import apps, page
from harness import brokers, install

CLIENTS = ("python", "node", "java", "go", "rust")


def run(sizes: list[int], clients: list[str], names: list[str] | None) -> bool:
    """Runs each check on new brokers. Returns whether all have passed."""
    import grpc

    from clients.rocketmq import classic, filters, lite, logins, matrix, semantics
    from clients.rocketmq.lab import Lab, expect

    single = (*semantics.ALL, lite.subscriptions, lite.crowd, logins.rights, logins.owners, classic.orders, filters.filters)
    checks: dict[str, Callable[[Lab], None]] = {it.__name__: it for it in single}
    for flow in (matrix.types, matrix.failover, logins.signed, lite.lite):
        checks |= {f"{flow.__name__}-{client}": partial(flow, client=client) for client in clients}
    # The released Rust client has no lite topics.
    checks.pop("lite-rust", None)
    known = {name.split("-")[0] for name in checks}
    if not known.issuperset(names or ()):
        sys.exit(f"the checks are: {', '.join(sorted(known))}")
    passed: dict[tuple[str, int], bool] = {}
    for size, name in ((size, name) for size in sizes for name in checks if name.split("-")[0] in (names or known)):
        work, began, outcome = install.RUNS / "rocketmq" / f"{name}-{size}", time.monotonic(), "ok"
        try:
            with ExitStack() as cleanup:
                lab = Lab(work, size, cleanup)
                if name.startswith(("rights", "owners", "signed")):
                    logins.start(lab)
                else:
                    lab.brokers.start()
                checks[name](lab)
                lab.brokers.stop()
                expect("errors in the logs", lab.brokers.complaints(), [])
        except (RuntimeError, brokers.BrokerFault, install.CannotInstall, grpc.RpcError) as error:
            outcome = f"FAILED: {error}; see {work}"
        print(f"nodes={size} {name} ({time.monotonic() - began:.0f} s): {outcome}", flush=True)
        passed[name, size] = outcome == "ok"
    if not names and set(clients) == set(CLIENTS) and set(sizes) == {1, 3}:
        page.write(passed)
    return all(passed.values())


def main() -> None:
    """Exits with 1 if a check fails."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser to test")
    parser.add_argument("--nodes", type=int, choices=(1, 3), nargs="+", default=[1, 3])
    parser.add_argument("--client", choices=CLIENTS, nargs="+", default=CLIENTS)
    parser.add_argument("--check", nargs="+", help="default: all")
    options = parser.parse_args()
    brokers.Broker.binary = options.binary.resolve()
    apps.enter_python()
    apache = ["apache"] if "filters" in (options.check or ["filters"]) else []
    apps.isolate([client for client in options.client if client != "python"] + apache)
    sys.exit(0 if run(options.nodes, options.client, options.check) else 1)


if __name__ == "__main__":
    main()
