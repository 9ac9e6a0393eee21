"""Prints a producer's latency while a new node is filled. It judges no figure."""

import argparse
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[2] / "compat"))

from harness import brokers, cluster, environments, install
from harness.lab import Lab
from tools.balance.racks import fill, producer, start, walser

# The load whose latency is measured, in records of 1 KB a second.
RATE = 1_000
REPEATS = 3


def p99(writer: Any, goes_on: Callable[[], bool]) -> tuple[float, float]:
    """The p99 of the time to an acknowledgement in a typical second, and over the whole time, in milliseconds.

    One pause of a virtual disk decides the second figure.
    """
    times: list[float] = []
    began, sent = time.monotonic(), 0
    while goes_on():
        writer.produce("live", bytes(1000), partition=sent % 12, on_delivery=lambda _, message: times.append(message.latency()))
        sent += 1
        writer.poll(0)
        time.sleep(max(began + sent / RATE - time.monotonic(), 0))
    writer.flush()
    seconds = [statistics.quantiles(times[at:at + RATE], n=100)[98] for at in range(0, len(times) - RATE + 1, RATE)]
    return statistics.median(seconds) * 1000, statistics.quantiles(times, n=100)[98] * 1000


def filling(work: Path) -> None:
    """The p99 of a producer before a fourth node joins, and while that gets 750 MB at the default rate."""
    with ExitStack() as cleanup:
        nodes = start(Lab(work / "nodes", 3, cleanup, []))
        for topic in ("old", "live"):
            walser(nodes, f"topic create {topic} --partitions 12")
        fill(nodes, "old", 12, 1000)
        writer = producer(nodes)
        for repeat in range(REPEATS):
            os.sync()
            ends = time.monotonic() + 15
            before = p99(writer, lambda: time.monotonic() < ends)  # noqa: B023 (called at once)
            new = cluster.Node(work / f"new-{repeat}", 4, nodes.settings | {"broker.rack": "rack-4", "node.id": 4})
            new.join = nodes.nodes[0].bootstrap
            try:
                new.start()
                began = time.monotonic()
                with subprocess.Popen([brokers.Broker.binary, "cluster", "rebalance", "-b", nodes.bootstrap],
                                      stdout=subprocess.DEVNULL) as waiting:
                    during = p99(writer, lambda: waiting.poll() is None)
                print(f"{time.monotonic() - began:.0f} s of moves; p99 in ms before and meanwhile: "
                      f"{before[0]:.1f} and {during[0]:.1f} in a typical second, {before[1]:.1f} and {during[1]:.1f} overall",
                      flush=True)
                walser(nodes, "config set balance.bytes.per.second=1000000000")
                walser(nodes, "cluster remove 4")
                walser(nodes, "config set --unset balance.bytes.per.second")
            finally:
                new.kill()


def main() -> None:
    """Measures three nodes and a fourth."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser to measure")
    brokers.Broker.binary = parser.parse_args().binary.resolve()

    environments.activate(environments.KAFKA)
    with install.alone("balance"):
        filling(install.RUNS / "balance" / "filling")


if __name__ == "__main__":
    main()
