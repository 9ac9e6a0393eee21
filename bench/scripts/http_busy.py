"""Measures what an open console costs a busy broker.

The broker takes and serves 20,000 records of 1 KB a second in 100 partitions. Periods with and without a console take
turns. The overview is polled five times as often as a browser does it, so that its cost stands out from the noise.
"""

import argparse
import statistics
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "compat"))

from clients.http_api.lab import CLIENTS, ApiNode, Start, starting
from harness import brokers, environments, install

ROUNDS, SECONDS = 60, 3


def cpu_percent(node: ApiNode, view: str) -> float:
    """The broker's share of a core during one period."""
    with ExitStack() as cleanup:
        if view == "follow":
            run(cleanup, "curl", "-sN", f"{node.url}api/v1/topics/load/follow?rate=50")
        before, began = node.cpu_seconds(), time.monotonic()
        for _ in range(SECONDS):
            for page in ["cluster", "topics", "groups", "health"] if view == "overview" else []:
                node(f"GET {page}")
            time.sleep(1)
        return 100 * (node.cpu_seconds() - before) / (time.monotonic() - began)


def run(cleanup: ExitStack, *command: str) -> subprocess.Popen[bytes]:
    """Starts a program."""
    process = cleanup.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL))
    cleanup.callback(process.kill)
    return process


def measure(start: Start) -> None:
    """Prints the cost of each view."""
    node = start()
    node.create("load", 100)
    with ExitStack() as cleanup:
        load = [run(cleanup, str(brokers.Broker.binary), *line.split(), "-b", node.bootstrap) for line in
                ["bench produce load --rate 20000 --size 1000 --duration 1h", "topic consume load --group load --follow"]]
        time.sleep(10)
        rounds = [{view: cpu_percent(node, view) for view in ["overview", "none", "follow"]} for _ in range(ROUNDS)]
        assert [it.poll() for it in load] == [None, None]
    print(f"\nwithout a console: {statistics.mean(it['none'] for it in rounds):.1f} % of a core")
    for view, speed in [("overview", 5), ("follow", 1)]:
        costs = [(it[view] - it["none"]) / speed for it in rounds]
        print(f"{view}: {statistics.mean(costs):+.2f} % of a core, standard error {statistics.stdev(costs) / ROUNDS**0.5:.2f}")


def main() -> None:
    """Measures one node."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser to measure")
    brokers.Broker.binary = parser.parse_args().binary.resolve()

    environments.activate(CLIENTS)
    with starting(install.RUNS / "http" / "busy") as start:
        measure(start)


if __name__ == "__main__":
    main()
