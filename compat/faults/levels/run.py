"""Makes the table of docs/guide/delivery.md: what each choice loses, repeats and costs. Needs root on Linux.

All choices run at once on five nodes, so they meet the same faults. Then each runs alone on three healthy nodes with real disks.
It fails if a choice breaks its promise.
"""

import argparse
import os
import shutil
import statistics
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path

sys.path[:] = [*sys.path[1:], str(Path(__file__).resolve().parents[2])]

from faults.chaos import network
from faults.chaos.cluster import NamespacedCluster, NamespacedNode, Setup
from faults.levels.choices import CHOICES
from harness import brokers, install, publishing
from harness.lab import Lab, table

NODES, RATE, SPLIT_SECONDS, CALM_SECONDS = 5, 200, 8, 2
BURST, ROUND_TRIPS = 90_000, 500
Figures = dict[str, dict[str, float]]
# What has to be 0.
PROMISES = {"at-most-once": ["effect repeated"], "at-least-once": ["lost from the topic", "no effect"],
            "once": ["lost from the topic", "no effect", "effect repeated"]}


def suffer(cluster: NamespacedCluster, crash_readers: Callable[[], None]) -> None:
    """Plays the faults. Node 1 leads all topics before each, and nodes 2 and 3 follow."""
    def heal() -> None:
        def led_by_others() -> str:
            return next((it.topic for it in cluster.nodes[0].metadata().partitions if it.topic in CHOICES and it.leader != 1), "")

        split(set())
        cluster.wait(lambda: cluster.not_whole() or led_by_others(), 120)
        time.sleep(CALM_SECONDS)

    def split(apart: set[int]) -> None:
        wanted = {link for a in apart for b in range(1, NODES + 1) if b != a for link in ((a, b), (b, a))}
        for link in wanted - cuts:
            cluster.net.cut(*link)
        for link in cuts - wanted:
            cluster.net.join(*link)
        cuts.clear()
        cuts.update(wanted)
        time.sleep(SPLIT_SECONDS * bool(apart))

    cuts: set[tuple[int, int]] = set()
    heal()
    crash_readers()
    cluster.nodes[0].kill()
    time.sleep(CALM_SECONDS)
    cluster.nodes[0].start()
    heal()
    split({1})
    heal()
    split({2, 3})
    split({1})
    heal()


def harm(binary: Path, work: Path, net: network.Network) -> Figures:
    """The losses, repetitions and pauses of each choice."""
    from faults.levels.flow import Flow

    setup, is_over = Setup(binary, NODES, tuple(range(1, NODES + 1))), threading.Event()
    cluster = NamespacedCluster([NamespacedNode(work / f"node-{it}", work / f"disk-{it}", it, setup) for it in setup.join], 512, NODES, net)
    with ExitStack() as cleanup:
        cleanup.callback(cluster.remove_disks)
        cleanup.callback(cluster.kill)
        cluster.start_together(cluster.nodes)
        cluster.wait(cluster.not_whole, 60)
        flows = [cleanup.enter_context(closing(Flow(it, it, cluster.bootstrap, work))) for it in CHOICES]
        writers = [threading.Thread(target=it.write, args=(RATE, is_over)) for it in flows]
        cleanup.callback(is_over.set)
        for flow in flows:
            flow.catch_up()
            flow.confirmed.clear()
        for writer in writers:
            writer.start()

        def crash_readers() -> None:
            for flow in flows:
                flow.crash_reader()

        suffer(cluster, crash_readers)
        is_over.set()
        for flow, writer in zip(flows, writers, strict=True):
            writer.join()
            flow.writer.flush()
        found = {}
        for flow in flows:
            confirmed = dict(flow.confirmed)
            flow.catch_up()
            flow.confirmed = confirmed
            found[flow.name] = {"sent": len(confirmed)} | flow.harm()
        return found


def speed(work: Path) -> Figures:
    """The time of one send, and the rate from the writer to the effect."""
    from faults.levels.flow import Flow

    found = {}
    with ExitStack() as cleanup:
        lab = Lab(work, 3, cleanup, [])
        lab.start()
        for name in CHOICES:
            with closing(Flow(name, name, lab.brokers.bootstrap, work)) as flow:
                flow.catch_up()
                began = time.monotonic()
                for _ in range(BURST):
                    flow.send()
                flow.catch_up()
                rate, times = BURST / (time.monotonic() - began), []
                for _ in range(ROUND_TRIPS):
                    began = time.monotonic()
                    flow.send()
                    flow.writer.flush()
                    times.append(time.monotonic() - began)
                found[name] = {"one send, ms": 1000 * statistics.median(times), "effects a second": rate}
    return found


def main() -> int:
    """Prints the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser binary")
    parser.add_argument("--repeats", type=int, default=3)
    options = parser.parse_args()
    if Path(sys.prefix) != install.PYTHON_CLIENTS.ready():
        os.execv(install.PYTHON, [install.PYTHON, *sys.argv])
    network.enter()
    brokers.Broker.binary, work = options.binary.resolve(), install.RUNS / "levels"
    obstacles, net = publishing.obstacles(brokers.Broker.binary, options.repeats, True), network.Network(NODES)
    figures: dict[str, dict[str, list[float]]] = {it: defaultdict(list) for it in CHOICES}
    for _ in range(options.repeats):
        shutil.rmtree(work, ignore_errors=True)
        for found in (harm(brokers.Broker.binary, work / "faults", net), speed(work / "speed")):
            for name, column, value in ((name, *it) for name, row in found.items() for it in row.items()):
                figures[name][column].append(value)
    rows = [[CHOICES[name].title, *(publishing.spread(values, int("," in column)) for column, values in row.items())]
            for name, row in figures.items()]
    print(table([["choice", *figures["once"]], *rows]), publishing.circumstances(), *(f"Do not publish: {it}" for it in obstacles), sep="\n")
    broken = [f"FAILED: {name} has {column}" for name, columns in PROMISES.items() for column in columns if any(figures[name][column])]
    print(*broken, sep="\n")
    return bool(broken)


if __name__ == "__main__":
    sys.exit(main())
