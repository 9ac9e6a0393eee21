"""Measures one Walser node beside Apache RocketMQ 5.5, with the classic Java client 5.5.1.

Apache runs with its defaults, and with SYNC_FLUSH. Walser always syncs. A complete run on an idle machine writes
docs/benchmarks/rocketmq-remoting.json. It needs root: Apache listens on every address, so the run has a network of its own.
"""

import argparse
import shutil
import statistics
import sys
from collections import defaultdict
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

sys.path.append(str(Path(__file__).resolve().parents[2] / "compat"))

from clients.remoting import builds, frames
from clients.rocketmq import apps, peer
from harness import brokers, install, publishing
from harness.lab import expect, until

WORK = install.RUNS / "remoting-bench"
SERVERS = {"walser": "Walser", "apache": "Apache", "apache-sync": "Apache, SYNC_FLUSH"}
QUEUES, DELAY_MS = 4, 10_000
# The title of each load, and its messages in one repeat. The consumer reads as many as the asynchronous load sends.
LOADS = {
    "sync": ("send, 64 threads", 100_000),
    "async": ("send, asynchronous", 150_000),
    "consume": ("consume", 150_000),
    "delayed": ("delayed", 1_000_000),
}
WARM_ROUNDS, WARM_DELAYED = 2, 100_000
STEP_SECONDS_MAX = 1800


class Repeat(NamedTuple):
    """The figures of one step."""

    per_cpu_second: float
    per_second: float
    p99_ms: float
    failed: int


# By load, and then by server.
Figures = dict[str, dict[str, list[Repeat]]]


class Turn:
    """A running server with its client."""

    def __init__(self, server: str, cleanup: ExitStack) -> None:
        work = WORK / server
        if server == "walser":
            self.names = self.broker = f"127.0.0.1:{(port := brokers.free_port())}"
            node = brokers.Broker(work, {"rocketmq.remoting.listeners": self.names})
            cleanup.callback(shutil.rmtree, node.data)
            cleanup.callback(node.kill)
            node.start()
            until("the port", lambda: brokers.listening(port))
            assert node.process
            self.pids = [node.process.pid]
        else:
            apache = peer.Apache(work, cleanup, ["-Xmx2g"], "flushDiskType=SYNC_FLUSH\n" * (server == "apache-sync"))
            apache.start()
            self.names, self.broker, self.pids = apache.address, f"127.0.0.1:{apache.port}", apache.pids
        self.client = apps.Process(work / "load.out", [*builds.java("java5", work / "client", "Load", "-Xmx1g"), self.names])
        cleanup.callback(self.client.kill)
        self.steps = 0

    def new_topic(self) -> str:
        """Creates a topic as mqadmin does."""
        topic = f"load{self.steps}"
        answer = frames.ask(self.broker, frames.UPDATE_TOPIC, frames.topic_fields(topic, QUEUES))
        expect(f"the code for a new topic ({answer.remark})", answer.code, frames.OK)
        until("the route", lambda: frames.ask(self.names, frames.ROUTE, {"topic": topic}).code == frames.OK)
        return topic

    def step(self, load: str, topic: str, count: int, delay_ms: int = 0) -> Repeat:
        """Runs one load."""
        before = sum(map(publishing.cpu_seconds, self.pids))
        self.client.tell(f"{load} {topic} {count} {delay_ms}")
        _, seconds, p99_ms, failed = until(load, lambda: self.client.lines("done ")[self.steps:], STEP_SECONDS_MAX)[0]
        self.steps += 1
        # The clock of CPU time ticks 100 times a second.
        spent = max(sum(map(publishing.cpu_seconds, self.pids)) - before, 0.01)
        return Repeat(count / spent, count / float(seconds), float(p99_ms), int(failed))

    def round(self, counts: dict[str, int]) -> dict[str, Repeat]:
        """Runs each load without a delay once. The consumer reads what the asynchronous load has sent."""
        repeats = {}
        if "sync" in counts:
            repeats["sync"] = self.step("sync", self.new_topic(), counts["sync"])
        if count := counts.get("async") or counts.get("consume"):
            repeats["async"] = self.step("async", topic := self.new_topic(), count)
            if "consume" in counts:
                repeats["consume"] = self.step("consume", topic, count)
        return {load: it for load, it in repeats.items() if load in counts}


def measure(server: str, counts: dict[str, int], scale: float, repeats: int, figures: Figures) -> None:
    """Starts a server, warms it up, and adds its repeats to the figures."""
    def note(load: str, repeat: Repeat) -> None:
        figures[load][server].append(repeat)
        print(server, load, repeat, flush=True)

    with ExitStack() as cleanup:
        turn = Turn(server, cleanup)
        for _ in range(WARM_ROUNDS):
            turn.round(counts)
        for _ in range(repeats):
            for load, repeat in turn.round(counts).items():
                note(load, repeat)
        if "delayed" in counts and server != "apache-sync":
            turn.step("delayed", turn.new_topic(), max(1, int(WARM_DELAYED * scale)), 2000)
            for _ in range(repeats):
                note("delayed", turn.step("delayed", turn.new_topic(), counts["delayed"], DELAY_MS if scale >= 1 else 2000))


def ratios(figures: Figures) -> publishing.Table:
    """The table that compares the medians."""
    def ratio(load: str, server: str, figure: str) -> str:
        ours, theirs = ([getattr(it, figure) for it in figures[load][name]] for name in ("walser", server))
        return f"{statistics.median(ours) / statistics.median(theirs):.1f}" if ours and theirs else ""

    rows = [[LOADS[load][0], SERVERS[server], ratio(load, server, "per_cpu_second"), ratio(load, server, "per_second")]
            for load in figures if load != "delayed" for server in SERVERS if server != "walser"]
    return [["load", "Walser beside", "times as many per CPU second", "times as many per second"], *rows]


def table(figures: Figures, counts: dict[str, int]) -> publishing.Table:
    """A row for each load and server."""
    spread = publishing.spread
    rows = [[LOADS[load][0], f"{counts[load]:,}", SERVERS[server], spread([it.per_cpu_second for it in runs]),
             spread([it.per_second for it in runs]), "" if load == "consume" else spread([it.p99_ms for it in runs], 1),
             f"{sum(it.failed for it in runs):,}"]
            for load, servers in figures.items() for server, runs in servers.items() if runs]
    return [["load", "messages", "server", "per CPU second", "per second", "p99 in ms", "repeated sends"], *rows]


def main() -> None:
    """Measures the servers and writes the page."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser to measure")
    parser.add_argument("--server", choices=SERVERS, nargs="+", default=list(SERVERS))
    parser.add_argument("--only", choices=LOADS, nargs="+", default=list(LOADS), help="the loads to run")
    parser.add_argument("--scale", type=float, default=1, help="a factor for the numbers of messages")
    parser.add_argument("--repeats", type=int, default=publishing.REPEATS)
    options = parser.parse_args()
    brokers.Broker.binary = options.binary.resolve()
    builds.built("java5")
    apps.isolate(["apache"])
    # A small run is never published, so it need not wait for an idle machine.
    is_full = options.scale >= 1
    broken = publishing.obstacles(brokers.Broker.binary, options.repeats, True) if is_full else ["the peer would not be warm"]
    if set(options.server) != set(SERVERS) or set(options.only) != set(LOADS):
        broken.append("the page needs all servers and loads in the same run")
    counts = {load: max(1, int(count * options.scale)) for load, (_, count) in LOADS.items() if load in options.only}
    figures: Figures = {load: defaultdict(list) for load in counts}
    with install.alone("remoting-bench"):
        for server in options.server:
            if is_full and not publishing.is_idle():
                broken.append(f"the machine was not idle before the turn of {server}")
            measure(server, counts, options.scale, options.repeats, figures)
    measured = publishing.circumstances("Apache RocketMQ 5.5.0", has_java=True)
    publishing.publish("rocketmq-remoting", [ratios(figures), table(figures, counts)], measured, broken)


if __name__ == "__main__":
    main()
