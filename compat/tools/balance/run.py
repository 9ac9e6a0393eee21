"""Kafka's --throttle, reads from a follower in the consumer's rack, and producers while a node is filled.

`cargo xtask full balance` runs it. `filling` prints figures and judges none.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from harness import brokers, cluster, install
from tools.admin.tools import Fault, command, expect, output, until

MEGABYTE = 1_000_000
# The load whose latency is measured, in records of 1 KB a second.
RATE = 1_000
REPEATS = 3


@contextmanager
def running(work: Path) -> Iterator[Any]:
    """Three nodes, each in its own rack."""
    nodes = cluster.Cluster(work, 3)
    for number, node in enumerate(nodes.nodes, 1):
        node.settings = nodes.settings | {"broker.rack": f"rack-{number}"}
    try:
        nodes.start()
        yield nodes
    finally:
        nodes.kill()


def walser(nodes: Any, line: str) -> str:
    """Runs a verb of our own command line."""
    return output([str(brokers.Broker.binary), *line.split(), "-b", nodes.bootstrap])


def producer(nodes: Any) -> Any:
    """librdkafka's producer with acks=all."""
    from confluent_kafka import Producer
    return Producer({"bootstrap.servers": nodes.bootstrap, "acks": "all", "linger.ms": 0, "log_level": 0})


def fill(nodes: Any, topic: str, partitions: int, megabytes: int) -> None:
    """Writes the same amount to each partition."""
    writer, value = producer(nodes), os.urandom(MEGABYTE // 20)
    for number in range(megabytes * 20):
        writer.produce(topic, value, partition=number % partitions)
        if number % 1000 == 0:
            writer.flush()
    writer.flush()


def throttle(work: Path) -> None:
    """A move with `--throttle` takes as long as its rate says, and `--verify` removes the throttle."""
    with running(work) as nodes:
        walser(nodes, "topic create t --replication-factor 1")
        fill(nodes, "t", 1, 20)

        def replicas() -> Any:
            return json.loads(walser(nodes, "topic describe t -o json"))[0]["partitions"][0]["replicas"]

        target, plan = replicas()[0] % 3 + 1, work / "plan.json"
        plan.write_text(json.dumps({"version": 1, "partitions": [{"topic": "t", "partition": 0, "replicas": [target]}]}))
        tool = command("reassign.ReassignPartitionsCommand", nodes.bootstrap, "--reassignment-json-file", str(plan))
        began = time.monotonic()
        expect(output([*tool, "--execute", "--throttle", str(2 * MEGABYTE)]), "The inter-broker throttle limit was set")
        until("the move ends", lambda: replicas() == [target])
        if (took := time.monotonic() - began) < 9.5:
            raise Fault(f"20 MB at 2 MB/s took {took:.1f} s")
        expect(output([*tool, "--verify"]), "is completed", "Clearing broker-level throttles")
        print(f"20 MB at 2 MB/s took {took:.1f} s, with the start of the tool")


def racks(work: Path) -> None:
    """A consumer reads from the node in its rack, and goes on when that node dies."""
    from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition
    with running(work) as nodes:
        walser(nodes, "topic create t")
        near = json.loads(walser(nodes, "topic describe t -o json"))[0]["partitions"][0]["leader"] % 3 + 1
        sources: list[int] = []
        reader = Consumer({"bootstrap.servers": nodes.bootstrap, "group.id": "g", "client.rack": f"rack-{near}", "log_level": 0,
                           "statistics.interval.ms": 100, "enable.auto.commit": False,
                           "stats_cb": lambda text: sources.extend(topic["partitions"]["0"]["broker"]
                                                                   for topic in json.loads(text)["topics"].values())})
        reader.assign([TopicPartition("t", 0, OFFSET_BEGINNING)])
        writer, delays = producer(nodes), []
        for number in range(60):
            if number == 40:
                if sources[-1] != near:
                    raise Fault(f"the consumer reads from node {sources[-1]}, not from node {near}")
                nodes.nodes[near - 1].kill()
            began = time.monotonic()
            writer.produce("t", str(number))
            message = reader.poll(30)
            if message is None or message.value() != str(number).encode():
                raise Fault(f"record {number} arrived as {message and (message.error() or message.value())}")
            delays.append(time.monotonic() - began)
            time.sleep(0.02)
        reader.close()
        print(f"from the producer through the follower to the consumer: {statistics.median(delays[10:40]) * 1000:.1f} ms")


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
    with running(work) as nodes:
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


CHECKS = {"throttle": throttle, "racks": racks, "filling": filling}


def main() -> int:
    """Runs the checks; returns how many failed."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", action="append", choices=list(CHECKS), help="only this check (may be repeated)")
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the broker to run")
    chosen = parser.parse_args()
    if Path(sys.prefix).resolve() != install.PYTHON_CLIENTS.ready().resolve():
        os.execv(install.PYTHON, [install.PYTHON, *sys.argv])
    brokers.Broker.binary = chosen.binary.resolve()
    install.kafka()
    failed = 0
    for name in chosen.only or CHECKS:
        try:
            CHECKS[name](install.RUNS / "balance" / name)
            print(f"{name}: ok", flush=True)
        except (Fault, brokers.BrokerFault) as error:
            print(f"{name}: FAILED: {error}", flush=True)
            failed += 1
    return failed


if __name__ == "__main__":
    sys.exit(main())
