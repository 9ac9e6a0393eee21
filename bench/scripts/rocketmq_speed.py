"""Measures one Walser node beside Apache RocketMQ 5.5 (name server, and a broker with its proxy in one process).

Both keep their default durability: Walser syncs before it answers, and RocketMQ does not. Bodies have 1 KiB. The CPU
time is that of the server's processes. For delayed messages, p99 is how late a consumer gets them. It needs root:
RocketMQ listens on every address, so the run takes place in a network namespace of its own.
"""

import argparse
import json
import shutil
import subprocess
import sys
from collections import defaultdict
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

sys.path.append(str(Path(__file__).resolve().parents[2] / "compat"))

from clients.rocketmq import apps, peer
from harness import brokers, install, publishing

WORK = install.RUNS / "rocketmq-bench"
SERVERS = {"walser": "Walser", "apache": "Apache"}
PORT, QUEUES = 8081, 4
# The title, the number of messages, and the options of go/load. Steps without a title warm up.
STEPS = [
    ("", 400_000, "-topic warm -senders 64 -receivers 8"),
    ("1 sender", 20_000, "-topic warm -senders 1"),
    ("64 senders", 300_000, "-topic plain -senders 64"),
    ("receive and acknowledge", 300_000, "-topic plain -receivers 8"),
    ("1,000 senders", 300_000, "-topic warm -senders 1000"),
    ("delayed by {delay} s, sent at full speed", 1_000_000, "-topic delayed -senders 64 -receivers 16 -delay {delay}s"),
    ("delayed by 5 s, sent at 2,000 a second", 60_000, "-topic delayed -senders 64 -receivers 16 -delay 5s -pace 500us"),
    ("", 50_000, "-topic many -topics {topics} -senders 64"),
    ("64 senders, {topics:,} topics", 300_000, "-topic many -topics {topics} -senders 64"),
]


class Repeat(NamedTuple):
    """The figures of one step in one turn."""

    rate: float
    cpu_micros: float
    p99_ms: float
    failed: int


# By the title and the messages of a step, and then by server.
Figures = dict[tuple[str, int], dict[str, list[Repeat]]]


def walser(topics: dict[str, int], cleanup: ExitStack) -> list[int]:
    """Starts Walser with these topics, and returns its process."""
    from confluent_kafka import admin

    broker = brokers.Broker(WORK / "walser", {"rocketmq.listeners": f"127.0.0.1:{PORT}"})
    cleanup.callback(shutil.rmtree, broker.data)
    cleanup.callback(broker.kill)
    broker.start()
    client, wanted = admin.AdminClient({"bootstrap.servers": broker.bootstrap}), list(topics.items())
    for first in range(0, len(wanted), 500):
        for created in client.create_topics([admin.NewTopic(*it) for it in wanted[first:first + 500]]).values():
            created.result()
    assert broker.process
    return [broker.process.pid]


def apache(topics: dict[str, int], cleanup: ExitStack) -> list[int]:
    """Starts Apache RocketMQ with these topics, and returns its processes."""
    server = peer.Apache(WORK / "apache", cleanup, ["-Xmx2g"], grpc_port=PORT)
    configs = {name: {"topicName": name, "readQueueNums": count, "writeQueueNums": count, "perm": 6,
                      "attributes": {"message.type": "DELAY" if name == "delayed0" else "NORMAL"}}
               for name, count in topics.items()}
    (server.config / "topics.json").write_text(json.dumps({"topicConfigTable": configs}))
    groups = {"subscriptionGroupTable": {"load": {"groupName": "load"}}}
    (server.config / "subscriptionGroup.json").write_text(json.dumps(groups))
    server.start()
    return server.pids


def measure(server: str, scale: float, only: str, figures: Figures) -> None:
    """Starts a server, warms it up, and adds one repeat to the figures for each step whose title has the text `only`."""
    sizes = {"topics": max(1, int(10_000 * scale)), "delay": max(3, int(60 * scale))}
    steps = [it for it in STEPS if only in it[0].format(**sizes)]
    topics = dict.fromkeys(("warm0", "plain0", "delayed0"), QUEUES)
    if any("-topic many" in options for _, _, options in steps):
        topics |= {f"many{it}": 1 for it in range(sizes["topics"])}
    shutil.rmtree(WORK, ignore_errors=True)
    with ExitStack() as cleanup:
        pids = (walser if server == "walser" else apache)(topics, cleanup)
        for title, messages, options in steps:
            count, before = max(1, int(messages * scale)), sum(map(publishing.cpu_seconds, pids))
            command = [str(apps.built("go") / "bin" / "load"), "-address", f"127.0.0.1:{PORT}", "-messages", str(count)]
            result = json.loads(subprocess.check_output([*command, *options.format(**sizes).split()], timeout=3600))
            micros = (sum(map(publishing.cpu_seconds, pids)) - before) / count * 1e6
            if title:
                repeat = Repeat(count / result["seconds"], micros, result["p99_ms"], result["failed"])
                figures[title.format(**sizes), count][server].append(repeat)
                print(server, title.format(**sizes), repeat, flush=True)


def table(figures: Figures) -> publishing.Table:
    """A row for each load and server."""
    spread = publishing.spread
    rows = [[title, f"{count:,}", SERVERS[server], spread([it.rate for it in runs]), spread([it.cpu_micros for it in runs]),
             spread([it.p99_ms for it in runs], 1), f"{sum(it.failed for it in runs):,}"]
            for (title, count), servers in figures.items() for server, runs in servers.items()]
    return [["load", "messages", "server", "per second", "CPU µs per message", "p99 in ms", "repeated calls"], *rows]


def main() -> None:
    """Measures both servers and writes the page."""
    parser = argparse.ArgumentParser(prog="cargo xtask bench --rocketmq", description=__doc__)
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser to measure")
    parser.add_argument("--server", choices=SERVERS, nargs="+", default=list(SERVERS))
    parser.add_argument("--scale", type=float, default=1, help="a factor for the numbers of messages and topics")
    parser.add_argument("--repeats", type=int, default=publishing.REPEATS, help="turns of each server")
    parser.add_argument("--only", choices=["full speed", "delayed", "sender"], default="",
                        help="run only the loads with this text in their titles, without warming up")
    options = parser.parse_args()
    brokers.Broker.binary = options.binary.resolve()
    apps.enter_python()
    apps.isolate(["go", "apache"])
    broken = publishing.obstacles(brokers.Broker.binary, options.repeats, options.scale >= 1)
    if set(options.server) != set(SERVERS):
        broken.append("a ratio needs the peer in the same run")
    if options.only:
        broken.append("the page needs all loads")
    figures: Figures = defaultdict(lambda: defaultdict(list))
    for server in options.server * options.repeats:
        if not options.only and not publishing.is_idle():
            broken.append(f"the machine was not idle before a turn of {server}")
        measure(server, options.scale, options.only, figures)
    publishing.publish("rocketmq", [table(figures)], publishing.circumstances("Apache RocketMQ 5.5.0", has_java=True), broken)


if __name__ == "__main__":
    main()
