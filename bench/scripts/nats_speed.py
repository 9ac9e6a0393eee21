"""Measures one Walser node beside nats-server, and writes docs/benchmarks/nats.md."""

import argparse
import json
import os
import re
import shutil
import statistics
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

sys.path.append(str(Path(__file__).resolve().parents[2] / "compat"))

from harness import brokers, install, natsserver, publishing
from harness.cache import Tool
from harness.lab import Lab, expect

WORK = install.RUNS / "nats-bench"
SOURCES = Path(__file__).resolve().with_name("nats_load")
WALSER, PEER = "Walser", "nats-server"
WARM_UP_SECONDS, SECONDS = 1, 3
JETSTREAM = 'jetstream { store_dir: "data", sync_interval: always }'


class Load(NamedTuple):
    """A shape of the program in nats_load/, its further options, and the arguments of `walser service declare`."""

    shape: str
    options: str
    declaration: str = ""
    # Connections or actors, of which `--quick` takes a tenth.
    size: int = 0


LOADS = {
    "requests, 1 caller": Load("requests", ""),
    "requests, 100 callers": Load("requests", "-connections 100"),
    "fan-out to 10": Load("fan-out", "-count 10 -window 200"),
    "fan-out to 1,000": Load("fan-out", "-count 1000 -window 20"),
    "stored events": Load("events", "-connections 10 -window 20", "events.* --topic events"),
    "stored events with ids": Load("events", "-connections 10 -window 20 -ids", "events.* --topic events"),
    "idle connections": Load("idle", "", size=10_000),
    "actors without state": Load("actors", "-connections 10 -window 20", "counter.* --keyed", 100_000),
    "durable actors": Load("actors", "-connections 10 -window 20 -durable", "counter.* --keyed --durable", 100_000),
}
Sample = dict[str, float]
# By the title of the load and the server.
Samples = dict[tuple[str, str], list[Sample]]


def build(directory: Path) -> None:
    """Compiles the client."""
    shutil.copytree(SOURCES, directory, dirs_exist_ok=True)
    for step in (["vet"], ["build", "-buildvcs=false", "-o", "load"]):
        install.run("the NATS load", [install.go(), *step, "."], cwd=directory, env=os.environ | {"GOTOOLCHAIN": "local"})


CLIENT = Tool("nats-load", sorted(SOURCES.iterdir()), build)


def start(server: str, load: Load, cleanup: ExitStack) -> tuple[int, list[str]]:
    """A new server for a load. Returns its process, and the client's options for it."""
    cleanup.callback(shutil.rmtree, WORK, ignore_errors=True)
    if server == PEER:
        has_stream = load.shape == "events"
        peer = natsserver.start(WORK, cleanup, JETSTREAM * has_stream)
        return peer.pid, [f"-address=127.0.0.1:{peer.ports['nats']}", f"-stream={has_stream}"]
    lab = Lab(WORK, 1, cleanup, ["nats"])
    lab.start()
    cleanup.callback(lambda: expect("errors in the log", lab.brokers.complaints(), []))
    if load.declaration:
        lab.walser("service", "declare", *load.declaration.split())
    return lab.brokers.process.pid, [f"-address=127.0.0.1:{lab.ports['nats'][0]}"]


def measure(server: str, load: Load, is_quick: bool) -> Sample:
    """One load on a new process, whose CPU time and memory are read at each mark of the client."""
    command = [str(CLIENT.ready() / "load"), f"-shape={load.shape}", f"-count={load.size // (10 if is_quick else 1)}",
               f"-warm-up={WARM_UP_SECONDS}s", f"-duration={1.5 if is_quick else SECONDS}s", *load.options.split()]
    cpu, memory, sample = Sample(), Sample(), Sample()
    with ExitStack() as cleanup:
        pid, options = start(server, load, cleanup)
        client = cleanup.enter_context(subprocess.Popen([*command, *options], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
        cleanup.callback(client.kill)
        for line in map(str.strip, client.stdout or ()):
            if line.startswith("{"):
                sample = json.loads(line)
            else:
                cpu[line], memory[line] = publishing.cpu_seconds(pid), publishing.anonymous_bytes(pid)
                print(file=client.stdin, flush=True)
        expect(f"the exit code of the load {load.shape} on {server}", client.wait(), 0)
    if "begin" in cpu:
        sample |= {"rate": sample["done"] / sample["seconds"], "per_cpu": sample["done"] / (cpu["end"] - cpu["begin"])}
    if "empty" in memory:
        sample["bytes"] = (memory["end"] - memory["empty"]) / sample["count"]
    return sample


def publish(found: Samples) -> None:
    """Saves the figures."""
    def section(shapes: tuple[str, ...], columns: dict[str, str], is_compared: bool = True) -> publishing.Table:
        rows = [["load", "server"]]
        for name, heading in columns.items():
            rows[0] += [heading, *[f"Walser to it, {heading}"] * (is_compared and name != "count")]
        for (title, server), samples in found.items():
            if LOADS[title].shape not in shapes:
                continue
            rows.append([title, server])
            for name in columns:
                values, own = ([it[name] for it in some] for some in (samples, found[title, WALSER]))
                digits = {"p99_ms": 2, "activation_seconds": 1}.get(name, 0)
                rows[-1].append(f"{values[0]:,.0f}" if name == "count" else publishing.spread(values, digits))
                if is_compared and name != "count":
                    rows[-1].append(f"{statistics.median(own) / statistics.median(values):.2f}" * (server == PEER))
        return rows

    speed = {"rate": "per second", "per_cpu": "per CPU second", "p99_ms": "p99 in ms"}
    size = {"count": "how many", "bytes": "bytes for each"}
    tables = [section(("requests", "fan-out", "events"), speed), section(("idle",), size),
              section(("actors",), size | {"activation_seconds": "seconds to activate"} | speed, False)]
    client = re.findall(r"nats\.go v(\S+)", (SOURCES / "go.mod").read_text())[0]
    publishing.publish("nats", tables, publishing.circumstances(f"nats-server {natsserver.VERSION}", f"nats.go {client}"))


def main() -> None:
    """A run of all loads publishes its figures, and refuses to start if it may not."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="only print one short repeat, with a tenth of the connections and actors")
    parser.add_argument("--only", metavar="TEXT", help="only print the loads whose title and server have this text")
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser to measure")
    options = parser.parse_args()
    brokers.Broker.binary = options.binary.resolve()
    CLIENT.ready()
    natsserver.server()
    found: Samples = {(title, server): [] for title, load in LOADS.items() for server in (WALSER, PEER)
                      if (server, load.shape) != (PEER, "actors") and (options.only or "") in f"{title} {server}"}
    may_publish = not options.quick and options.only is None
    with install.alone("nats-bench"):
        if may_publish and (obstacles := publishing.obstacles(brokers.Broker.binary, publishing.REPEATS, is_warm=True)):
            sys.exit(f"this run cannot be published: {'; '.join(obstacles)}. --only '' prints the figures")
        for title, server in list(found) * (1 if options.quick else publishing.REPEATS):
            sample = measure(server, LOADS[title], options.quick)
            print(f"{title}, {server}:", *(f"{name}={value:,.2f}" for name, value in sample.items()), flush=True)
            found[title, server].append(sample)
    if may_publish:
        publish(found)


if __name__ == "__main__":
    main()
