"""Kafka's --throttle, and reads from a follower in the consumer's rack."""

import json
import statistics
import time
from typing import Any

import pytest

from harness import environments, install
from harness.cases import on_nodes
from tools.admin.tools import command, expect, output, until
from tools.balance.racks import MEGABYTE, fill, producer, start, walser

CLIENTS = environments.KAFKA


@pytest.mark.java
@on_nodes(3)
def test_throttle(cluster, work):
    """A move with `--throttle` takes as long as its rate says, and `--verify` removes the throttle."""
    install.kafka()
    nodes = start(cluster)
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
    took = time.monotonic() - began
    assert took >= 9.5, "20 MB at 2 MB/s"
    expect(output([*tool, "--verify"]), "is completed", "Clearing broker-level throttles")
    print(f"20 MB at 2 MB/s took {took:.1f} s, with the start of the tool")


@on_nodes(3)
def test_racks(cluster):
    """A consumer reads from the node in its rack, and goes on when that node dies."""
    from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition
    nodes = start(cluster)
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
            assert sources[-1] == near, "the node that the consumer reads from"
            nodes.nodes[near - 1].kill()
        began = time.monotonic()
        writer.produce("t", str(number))
        message = reader.poll(30)
        assert message is not None, f"record {number} has not arrived"
        assert message.value() == str(number).encode(), message.error()
        delays.append(time.monotonic() - began)
        time.sleep(0.02)
    reader.close()
    print(f"from the producer through the follower to the consumer: {statistics.median(delays[10:40]) * 1000:.1f} ms")
