"""Measures JetStream on Walser beside nats-server, on one node and on three, and writes docs/benchmarks/jetstream.json."""

import argparse
import json
import os
import re
import shutil
import signal
import statistics
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

sys.path.append(str(Path(__file__).resolve().parents[2] / "compat"))

from nats_speed import CLIENT, PEER, SECONDS, SOURCES, WALSER, WARM_UP_SECONDS, Sample

from harness import brokers, install, natsserver, publishing
from harness.lab import Lab, expect

WORK = install.RUNS / "jetstream-bench"
SYNCED, UNSYNCED = "synced", "unsynced"
# What Walser and nats-server do before they acknowledge. The second is the default of both.
BOTH, ONLY_WALSER, NEITHER = "both sync", "only Walser syncs", "neither syncs"
DURABILITIES = {BOTH: (SYNCED, SYNCED), ONLY_WALSER: (SYNCED, UNSYNCED), NEITHER: (UNSYNCED, UNSYNCED)}
# The heading and the decimals of each figure.
FIGURES = {"rate": ("per second", 0), "per_cpu": ("per CPU second", 0), "p99_ms": ("p99 in ms", 2),
           "megabytes": ("MB of memory for each node", 0), "failover_seconds": ("seconds of a failover", 2)}


class Load(NamedTuple):
    """A shape of the program in nats_load/, its options, and the comparisons that it takes part in."""

    shape: str
    options: str
    comparisons: tuple[str, ...]
    # What `--quick` adds to the options.
    smaller: str = ""


LOADS = {
    "publishes, 1 in flight": Load("publishes", "-window 1", (BOTH, NEITHER)),
    "publishes, 200 in flight": Load("publishes", "-window 200", (BOTH, ONLY_WALSER, NEITHER)),
    "publishes with ids, 200 in flight": Load("publishes", "-window 200 -ids", (BOTH, ONLY_WALSER, NEITHER)),
    "pulls with acknowledgements, 1 in flight": Load("pulls", "-window 1", (BOTH, NEITHER)),
    "pulls with acknowledgements, 200 in flight": Load("pulls", "-window 200", (BOTH, ONLY_WALSER, NEITHER)),
    "key-value puts, 1 in flight": Load("puts", "-window 1 -count 10000", (BOTH, NEITHER)),
    "key-value puts, 200 in flight": Load("puts", "-window 200 -count 10000", (BOTH, ONLY_WALSER, NEITHER)),
    "key-value gets, 1 in flight": Load("gets", "-window 1 -count 10000", (ONLY_WALSER,)),
    "key-value gets, 200 in flight": Load("gets", "-window 200 -count 10000", (ONLY_WALSER,)),
    "object puts, in MB": Load("object-puts", "-object-mb 100", (ONLY_WALSER, NEITHER), "-object-mb 10"),
    "object gets, in MB": Load("object-gets", "-object-mb 100", (ONLY_WALSER,), "-object-mb 10"),
    "a million keys": Load("keys", "-count 1000000", (ONLY_WALSER,), "-count 100000"),
}


class Run(NamedTuple):
    """A load on one kind of server. Two comparisons can share it."""

    title: str
    nodes: int
    server: str
    durability: str


class Row(NamedTuple):
    """A load on both servers."""

    title: str
    nodes: int
    comparison: str

    def runs(self) -> list[Run]:
        """Walser's, and the peer's."""
        return [Run(self.title, self.nodes, *side) for side in zip((WALSER, PEER), DURABILITIES[self.comparison], strict=True)]


class Node(NamedTuple):
    """A running server."""

    pid: int
    port: int


Samples = dict[Run, list[Sample]]


def start(run: Run, cleanup: ExitStack) -> list[Node]:
    """New servers for a run."""
    cleanup.callback(shutil.rmtree, WORK, ignore_errors=True)
    if run.server == PEER:
        settings = natsserver.SYNCED_JETSTREAM if run.durability == SYNCED else natsserver.DEFAULT_JETSTREAM
        if run.nodes == 1:
            peers = [natsserver.start(WORK, cleanup, settings)]
        else:
            peers = natsserver.start_jetstream(WORK, cleanup, run.nodes, settings)
        return [Node(peer.pid, peer.ports["nats"]) for peer in peers]

    lab = Lab(WORK, run.nodes, cleanup, ["nats"])
    lab.start({} if run.durability == SYNCED else {"log.durability": "relaxed"})
    cleanup.callback(lambda: expect("errors in the logs", lab.brokers.complaints(), []))
    return [Node(node.process.pid, port) for node, port in zip(lab.nodes, lab.ports["nats"], strict=True)]


def measure(run: Run, client_options: list[str]) -> Sample:
    """One load on new processes, whose CPU time and memory are read at each mark of the client."""
    cpu, memory, sample = Sample(), Sample(), Sample()
    with ExitStack() as cleanup:
        nodes = start(run, cleanup)
        addresses = ",".join(f"127.0.0.1:{node.port}" for node in nodes)
        command = [str(CLIENT.ready() / "load"), f"-address={addresses}", *client_options]
        client = cleanup.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
        cleanup.callback(client.kill)
        for line in map(str.strip, client.stdout or ()):
            if line.startswith("{"):
                sample = json.loads(line)
                continue
            if line.startswith("kill "):
                os.kill(nodes[int(line.split()[1])].pid, signal.SIGKILL)
            else:
                cpu[line] = sum(publishing.cpu_seconds(node.pid) for node in nodes)
                memory[line] = statistics.mean(publishing.anonymous_bytes(node.pid) for node in nodes)
            print(file=client.stdin, flush=True)
        expect(f"the exit code of the client in {run}", client.wait(), 0)

    if "begin" in cpu:
        sample["rate"] = sample["done"] / sample["seconds"]
        # A very short run may use less than one tick of the clock.
        if cpu["end"] > cpu["begin"]:
            sample["per_cpu"] = sample["done"] / (cpu["end"] - cpu["begin"])
    if "empty" in memory:
        sample["megabytes"] = memory["end"] / 1e6
    return {name: sample[name] for name in FIGURES if name in sample}


def table(rows: list[Row], found: Samples) -> publishing.Table:
    """A line for each figure of each row. A server that has not run leaves its cell empty."""
    lines = [["load", "figure", WALSER, PEER, "Walser to it"]]
    for row in rows:
        for name, (heading, digits) in FIGURES.items():
            walser, peer = ([sample[name] for sample in found.get(run, []) if name in sample] for run in row.runs())
            ratio = f"{statistics.median(walser) / statistics.median(peer):.2f}" if walser and peer else ""
            if walser or peer:
                lines.append([label(row), heading, publishing.spread(walser, digits), publishing.spread(peer, digits), ratio])
    return lines


def label(row: Row) -> str:
    """What `--only` searches."""
    return f"{row.title}; {row.comparison}; {'one node' if row.nodes == 1 else f'{row.nodes} nodes'}"


def parse_options() -> argparse.Namespace:
    """The command line."""
    parser = argparse.ArgumentParser(description=__doc__, epilog="With any option but --binary, the figures are only printed.")
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser to measure")
    parser.add_argument("--only", metavar="REGEX", help="only the rows with a match, such as 'puts, 200.*both sync'")
    parser.add_argument("--nodes", type=int, choices=(1, 3), help="only this size")
    parser.add_argument("--server", choices=(WALSER, PEER), help="only this server")
    parser.add_argument("--seconds", type=float, help=f"of each measurement, instead of {SECONDS}")
    parser.add_argument("--quick", action="store_true", help="one repeat, with a tenth of the keys and of an object's size")
    return parser.parse_args()


def main() -> None:
    """A run of all loads publishes its figures, and refuses to start if it may not."""
    options = parse_options()
    brokers.Broker.binary = options.binary.resolve()
    may_publish = not options.quick and (options.only, options.nodes, options.server, options.seconds) == (None,) * 4
    seconds = options.seconds or SECONDS

    rows = [Row(title, nodes, comparison) for nodes in (1, 3) for title, load in LOADS.items() for comparison in load.comparisons]
    rows = [row for row in rows if options.nodes in (None, row.nodes) and re.search(options.only or "", label(row))]
    found: Samples = {run: [] for row in rows for run in row.runs() if options.server in (None, run.server)}
    if not found:
        sys.exit("no row fits this choice")
    CLIENT.ready()
    if options.server != WALSER:
        natsserver.server()

    with install.alone("jetstream-bench"):
        if may_publish and (obstacles := publishing.obstacles(brokers.Broker.binary, publishing.REPEATS, is_warm=True)):
            sys.exit(f"this run cannot be published: {'; '.join(obstacles)}. --only '' prints the figures")
        for run in list(found) * (1 if options.quick else publishing.REPEATS):
            load = LOADS[run.title]
            sample = measure(run, [f"-shape={load.shape}", f"-warm-up={min(WARM_UP_SECONDS, seconds)}s", f"-duration={seconds}s",
                                   *load.options.split(), *(load.smaller.split() if options.quick else ())])
            print(f"{run.title}; nodes={run.nodes}; {run.server}, {run.durability}:",
                  *(f"{name}={value:,.2f}" for name, value in sample.items()), flush=True)
            found[run].append(sample)

    lines = table(rows, found)
    print(*(" | ".join(line) for line in lines), sep="\n")
    if may_publish:
        client = re.findall(r"nats\.go v(\S+)", (SOURCES / "go.mod").read_text())[0]
        # A page selects its rows by their first column, so each figure needs a key of its own.
        keyed = [["load", *lines[0][2:]], *([f"{load}; {figure}", *cells] for load, figure, *cells in lines[1:])]
        publishing.publish("jetstream", [keyed], publishing.circumstances(f"nats-server {natsserver.VERSION}", f"nats.go {client}"))


if __name__ == "__main__":
    main()
