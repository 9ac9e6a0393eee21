"""Checks share groups and dead-letter topics with the Java client, franz-go and Kafka's tools.

It installs what it needs, and restarts itself with the Python that has it. Logs are in target/checks/queues.
"""

import argparse
import os
import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Any

sys.path[0] = str(Path(__file__).resolve().parents[2])

from harness import brokers, cluster, install
from clients.queues import workers

CHECKS = ("work", "kills", "committed", "compacted", "delayed", "tools")
SETTINGS = {
    # With one partition, a check knows which node stores the state.
    "share.coordinator.state.topic.num.partitions": "1",
    "offsets.topic.num.partitions": "3",
    "transaction.state.log.num.partitions": "1",
    "errors.deadletterqueue.auto.create.topics.enable": "true",
    "group.share.min.heartbeat.interval.ms": "500",
    "group.share.heartbeat.interval.ms": "500",
    "log.cleaner.backoff.ms": "200",
}


def run(nodes: int, names: list[str]) -> None:
    """Runs checks on new brokers."""
    from clients.queues.checks import ALL
    from clients.queues.clients import Clients, expect

    work = install.RUNS / "queues" / f"nodes-{nodes}"
    shutil.rmtree(work, ignore_errors=True)
    started: Any = brokers.Broker(work) if nodes == 1 else cluster.Cluster(work, nodes)
    started.settings.update(SETTINGS)
    with ExitStack() as cleanup:
        cleanup.callback(started.kill)
        started.start()
        clients = Clients(started, work, cleanup)
        for name in names:
            print(f"nodes={nodes} {name}: ok, {ALL[name](clients)}", flush=True)
        started.stop()
        expect("errors in the logs", started.complaints(), [])


def main() -> None:
    """Ends with a message at the first check that fails."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser to test")
    parser.add_argument("--nodes", type=int, choices=(1, 3), action="append", help="default: both")
    parser.add_argument("--check", choices=CHECKS, action="append", help="default: all")
    options = parser.parse_args()
    brokers.Broker.binary = options.binary.resolve()
    try:
        if Path(sys.prefix) != install.PYTHON_CLIENTS.ready():
            os.execv(install.PYTHON, [str(install.PYTHON), *sys.argv])
        install.kafka()
        workers.TOOL.ready()
        with install.alone("queues"):
            for nodes in options.nodes or (1, 3):
                run(nodes, options.check or list(CHECKS))
    except (RuntimeError, brokers.BrokerFault, install.CannotInstall, subprocess.TimeoutExpired) as error:
        sys.exit(f"failed: {error}\nlogs: {install.RUNS / 'queues'}")


if __name__ == "__main__":
    main()
