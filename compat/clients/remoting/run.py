"""Checks RocketMQ's Remoting protocol with its classic clients: on one node, on three, and on Apache RocketMQ.

It installs what it needs, and needs root for a network of its own. Logs are in target/checks/remoting.
A run without a choice of nodes, clients or checks writes docs/results/rocketmq-remoting.json.
"""

import argparse
import shutil
import sys
from contextlib import ExitStack
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parents[1]))

from clients.remoting import builds
from clients.remoting.bridge import Bridge
from clients.rocketmq import apps
from harness import brokers, install
from harness.lab import PEER

# These wait for half a minute or more, or restart many JVMs.
NOT_QUICK = {"levels", "orders", "failover_listed", "wrong_key", "quotas", "admin_reset", "admin_groups"}


def main() -> None:
    """Exits with 1 if a check of Walser fails."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser to test")
    parser.add_argument("--nodes", type=int, choices=(1, 3, PEER), nargs="+", help="0 is Apache RocketMQ; the default is all")
    parser.add_argument("--client", choices=builds.CLIENTS, nargs="+")
    parser.add_argument("--check", nargs="+", default=[], help="names of scenarios, or of their files or stages")
    parser.add_argument("--quick", action="store_true", help="for CI: Java 5.5.1 on three nodes, without the slowest scenarios")
    options = parser.parse_args()
    sizes = options.nodes or ([3] if options.quick else [1, 3, PEER])
    clients = options.client or (["java5"] if options.quick else list(builds.CLIENTS))
    brokers.Broker.binary = options.binary.resolve()
    apps.enter_python()
    for client in clients:
        builds.built(client)
    apps.isolate(["apache"] * (PEER in sizes))

    # These need the Python that has the clients for gRPC and Kafka.
    from clients.remoting import plan, results
    from clients.remoting.scene import SCENARIOS

    known = {word for name, it in SCENARIOS.items() for word in (name, plan.part_of(name), it.stage)}
    if unknown := set(options.check) - known:
        parser.error(f"unknown checks: {', '.join(sorted(unknown))}. The known ones are: {', '.join(sorted(known))}")
    with install.alone("remoting"), ExitStack() as cleanup:
        shutil.rmtree(plan.WORK, ignore_errors=True)
        bridges = {client: Bridge(client, plan.WORK / client) for client in clients}
        for bridge in bridges.values():
            cleanup.callback(bridge.kill)
        for size in sizes:
            chosen = plan.cases(size, clients, set(options.check))
            plan.run(size, [it for it in chosen if not (options.quick and it[1] in NOT_QUICK)], bridges)
    if not plan.OUTCOMES.found:
        parser.error("no scenario fits this choice")
    if not (options.nodes or options.client or options.check or options.quick):
        results.write()
    failed = [f"{name} ({f'nodes={size}' if size else 'peer'})" for (name, size), it in plan.OUTCOMES.found.items() if it]
    print(f"failed: {', '.join(failed)}; see {plan.WORK}" if failed else "all passed")
    sys.exit(plan.OUTCOMES.has_failed())


if __name__ == "__main__":
    main()
