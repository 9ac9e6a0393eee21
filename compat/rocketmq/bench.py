"""Measures one Walser node beside Apache RocketMQ 5.5 (name server, and a broker with its proxy in one process).

Both keep their default durability: Walser syncs before it answers, and RocketMQ does not. Bodies have 1 KiB. The CPU
time is that of the server's processes. For delayed messages, p99 is how late a consumer gets them. It needs root:
RocketMQ listens on every address, so the run takes place in a network namespace of its own.
"""

import argparse
import json
import os
import shutil
import subprocess
import sys
from contextlib import ExitStack
from functools import partial
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1]))

import apps

from harness import brokers, install

WORK = install.RUNS / "rocketmq-bench"
PORT, QUEUES = 8081, 4
# The title, the number of messages, and the options of go/load. Steps without a title warm up.
STEPS = [
    ("", 400_000, "-topic warm -senders 64 -receivers 8"),
    ("1 sender", 20_000, "-topic warm -senders 1"),
    ("64 senders", 300_000, "-topic plain -senders 64"),
    ("receive and acknowledge", 300_000, "-topic plain -receivers 8"),
    ("1,000 senders", 300_000, "-topic warm -senders 1000"),
    ("delay, receive and acknowledge", 1_000_000, "-topic delayed -senders 64 -receivers 16 -delay {delay}s"),
    ("the same at a fixed rate", 60_000, "-topic delayed -senders 64 -receivers 16 -delay 5s -pace 500us"),
    ("", 50_000, "-topic many -topics {topics} -senders 64"),
    ("64 senders, {topics:,} topics", 300_000, "-topic many -topics {topics} -senders 64"),
]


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
    from lab import until

    home, pids = WORK / "apache", []
    (home / "store" / "config").mkdir(parents=True)
    cleanup.callback(shutil.rmtree, home / "store")
    table = {name: {"topicName": name, "readQueueNums": count, "writeQueueNums": count, "perm": 6,
                    "attributes": {"message.type": "DELAY" if name == "delayed0" else "NORMAL"}}
             for name, count in topics.items()}
    (home / "store" / "config" / "topics.json").write_text(json.dumps({"topicConfigTable": table}))
    groups = {"subscriptionGroupTable": {"load": {"groupName": "load"}}}
    (home / "store" / "config" / "subscriptionGroup.json").write_text(json.dumps(groups))
    (home / "proxy.json").write_text(json.dumps({"rocketMQClusterName": "DefaultCluster", "grpcServerPort": PORT}))
    (home / "broker.conf").write_text("brokerName=a\nbrokerIP1=127.0.0.1\nnamesrvAddr=127.0.0.1:9876\n")
    opens = [f"--add-opens=java.base/{it}=ALL-UNNAMED" for it in ("java.nio", "sun.nio.ch", "jdk.internal.ref")]
    java = ["java", "-Xmx2g", *opens, f"-Duser.home={home}", f"-Drocketmq.home.dir={home}", f"-DRMQ_PROXY_HOME={home}",
            "-cp", f"{apps.built('apache')}/lib/*"]
    for port, program in ((9876, "namesrv.NamesrvStartup"),
                          (PORT, "proxy.ProxyStartup -pm local -n 127.0.0.1:9876 -pc proxy.json -bc broker.conf")):
        server = apps.Process(home / f"{port}.out", [*java, *f"org.apache.rocketmq.{program}".split()])
        cleanup.callback(server.kill)
        until(program, partial(brokers.listening, port))
        pids.append(server.process.pid)
    return pids


def cpu_seconds(pids: list[int]) -> float:
    """User and system time of these processes."""
    ticks = (int(it) for pid in pids for it in Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13])
    return sum(ticks) / os.sysconf("SC_CLK_TCK")


def measure(server: str, scale: float) -> None:
    """Prints a row for each step."""
    sizes = {"topics": max(1, int(10_000 * scale)), "delay": max(3, int(60 * scale))}
    topics = dict.fromkeys(("warm0", "plain0", "delayed0"), QUEUES) | {f"many{it}": 1 for it in range(sizes["topics"])}
    with ExitStack() as cleanup:
        pids = (walser if server == "walser" else apache)(topics, cleanup)
        for title, messages, options in STEPS:
            count, before = max(1, int(messages * scale)), cpu_seconds(pids)
            command = [str(apps.built("go") / "bin" / "load"), "-address", f"127.0.0.1:{PORT}", "-messages", str(count)]
            result = json.loads(subprocess.check_output([*command, *options.format(**sizes).split()], timeout=3600))
            micros = (cpu_seconds(pids) - before) / count * 1e6
            if title:
                print(f"| {title.format(**sizes)} | {server} | {count:,} | {count / result['seconds']:,.0f} | {micros:.0f} "
                      f"| {result['p99_ms']:.1f} | {result['failed']} |", flush=True)


def main() -> None:
    """Prints a table in Markdown."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser to measure")
    parser.add_argument("--server", choices=("walser", "apache"), nargs="+", default=["walser", "apache"])
    parser.add_argument("--scale", type=float, default=1, help="a factor for the numbers of messages and topics")
    options = parser.parse_args()
    brokers.Broker.binary = options.binary.resolve()
    apps.enter_python()
    apps.isolate(["go", "apache"])
    shutil.rmtree(WORK, ignore_errors=True)
    print("| load | server | messages | per second | CPU µs each | p99 ms | repeated calls |\n|---|---|--:|--:|--:|--:|--:|")
    for server in options.server:
        measure(server, options.scale)


if __name__ == "__main__":
    main()
