"""Searches by key: their quota, a very frequent key, and moves of a partition."""

import json
import struct
import time
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pytest

from clients.remoting import frames
from faults.chaos.messages import string
from faults.crash import wire
from harness.cases import on_nodes
from harness.lab import Lab, expect, until

PROTOCOL = "rocketmq.remoting"
# The broker indexes the end of a log once it has 64 KiB. A block has more.
BLOCK, KEYS = 1000, 100
ALTER_REPLICA_LOG_DIRS, ALTER_PARTITION_REASSIGNMENTS = 34, 45


@pytest.fixture
def lab_class():
    return partial(Lab, protocols=[PROTOCOL])


class Topic:
    """The topic `t`, with an index and one replica of each partition."""

    def __init__(self, lab: Lab, partitions: int = 1) -> None:
        self.lab, self.count = lab, 0
        # The command line could ask a node of the released binary, which does not know the setting.
        with closing(wire.Connection(lab.nodes[0].port)) as connection:
            connection.create("t", partitions, [("key.index.enable", "true")])

    def produce(self, records: list[dict[str, Any]]) -> None:
        """Appends records."""
        done = self.lab.run("topic", "produce", "t", "--json", stdin="".join(json.dumps(it) + "\n" for it in records))
        expect("the error of the producer", done.returncode and done.stderr, 0)

    def grow(self) -> None:
        """Appends a block. A value is the number of its record, and the keys repeat."""
        self.produce([{"key": f"k{it % KEYS}", "value": str(it), "headers": {"rocketmq.id": f"id{it}", "padding": "x" * 100}}
                      for it in range(self.count, self.count + BLOCK)])
        self.count += BLOCK

    def by_command(self, *options: str) -> list[str]:
        """The values that `walser message find` prints."""
        done = self.lab.run("message", "find", "t", *options)
        expect("the error of the search", done.returncode and done.stderr, 0)
        return [json.loads(it)["value"] for it in done.stdout.splitlines()]

    def by_http(self, query: str, node: int = 0) -> tuple[list[str], int]:
        """The values that the API finds, and how many records it has looked at."""
        with urlopen(f"http://{self.lab.http[node]}/api/v1/topics/t/records?from=start&budget_ms=10000&{query}") as response:
            answer = json.load(response)
        expect("why the search has stopped", answer["stopped"], "end")
        return [it["value"] for it in answer["records"]], answer["scanned"]["records"]

    def by_mqadmin(self, key: str) -> frames.Answer:
        """The answer to the request of `queryMsgByKey`."""
        fields = {"topic": "t", "key": key, "maxNum": 64, "beginTimestamp": 0, "endTimestamp": 2**62}
        return frames.ask(f"127.0.0.1:{self.lab.ports[PROTOCOL][0]}", frames.QUERY, fields)

    def verify(self, when: str, node: int = 0) -> None:
        """Searches for a key that all blocks have, and for the last id."""
        last = str(self.count - 1)
        for name, term, wanted in (("key", "k7", [str(it) for it in range(7, self.count, KEYS)]), ("id", f"id{last}", [last])):
            expect(f"what the command finds for {term} {when}", sorted(self.by_command(f"--{name}", term), key=int), wanted)
            found, seen = self.by_http(f"{name}={term}", node)
            expect(f"what the API finds for {term} {when}", sorted(found, key=int), wanted)
            expect(f"the records that the API looks at {when}", seen, len(wanted))

    def await_index(self, directory: Path) -> None:
        """Waits until the files in a log directory cover every block but the last, whose end can be too short."""
        def covered() -> int:
            runs = [it.name.split(".") for it in directory.glob("t-0/*.keys")]
            return sum(int(end) - int(first) for first, end, _ in runs)

        until(f"the index in {directory}", lambda: self.count - BLOCK < covered() <= self.count)

    def fetches(self) -> int:
        """How many fetches the nodes have had. A scan of the command line makes some."""
        return int(self.lab.metric('walser_requests_total{request="Fetch"}'))


@on_nodes(1)
def test_quota(cluster):
    """A search pays for the records that it finds, in each of the three ways to search."""
    cluster.start()
    topic = Topic(cluster)
    topic.produce([{"key": "large", "value": "x" * 100_000}] * 6 + [{"key": "small", "value": "x"}])
    # The large records use up the burst of one second, and a second more.
    cluster.walser("quota", "set", "--client-id=*", "--consume=300KB/s")
    searches: dict[str, Callable[[str], list[str]]] = {"the API": lambda key: topic.by_http(f"key={key}")[0],
                                                       "the command": lambda key: topic.by_command("--key", key)}
    for name, search in searches.items():
        began = time.monotonic()
        expect(f"the numbers of records that {name} finds", [len(search(it)) for it in ("large", "small")], [6, 1])
        expect(f"whether {name} has waited", time.monotonic() - began > 0.8, True)
    expect("the fetches, which would pay by themselves", topic.fetches(), 0)
    cluster.walser("quota", "set", "--client-id=*", "--consume=10KB/s")
    expect("the codes for mqadmin", [topic.by_mqadmin(it).code for it in ("small", "small", "large", "small")],
           [frames.OK] * 3 + [frames.BUSY])


@on_nodes(1)
def test_frequent_key(cluster):
    """The command scans if the index names too many records that its other conditions refuse."""
    cluster.start()
    topic, count = Topic(cluster), 25_000
    tags = {3: "rare", count - 1: "rare"}
    topic.produce([{"key": "hot", "value": str(it), "headers": {"rocketmq.tag": tags.get(it, "usual")}} for it in range(count)])
    expect("the oldest records", topic.by_command("--key=hot", "--max=3"), ["0", "1", "2"])
    expect("the rare tag in a part", topic.by_command("--key=hot", "--tag=rare", "--until=1000"), ["3"])
    expect("the fetches so far", topic.fetches(), 0)
    expect("the rare tag", topic.by_command("--key=hot", "--tag=rare"), [str(it) for it in tags])
    expect("whether the command has scanned", topic.fetches() > 0, True)


def follow(topic: Topic, homes: list[Path], move: Callable[[int], None]) -> None:
    """Moves the partition to the other of two log directories and back. It grows in each."""
    def is_at(number: int) -> bool:
        return [it for it in homes if (it / "t-0").exists()] == [homes[number]]

    topic.grow()
    first = 0 if is_at(0) else 1
    topic.await_index(homes[first])
    for target in (1 - first, first):
        move(target)
        until("the end of the move", partial(is_at, target))
        topic.verify("right after a move")
        topic.grow()
        topic.await_index(homes[target])
        topic.verify("with the new index")


@on_nodes(1)
def test_move_between_log_dirs(cluster):
    """Searches stay right when a partition moves between log directories, and the index is built again."""
    def move(target: int) -> None:
        body = struct.pack(">i", 1) + string(str(homes[target])) + struct.pack(">i", 1) + string("t") + struct.pack(">ii", 1, 0)
        with closing(wire.Connection(node.port)) as connection:
            expect("the error code of the move", connection.ask(ALTER_REPLICA_LOG_DIRS, 1, body)[-2:], bytes(2))

    node = cluster.nodes[0]
    node.more_data = [node.work / "second"]
    homes = [node.data, *node.more_data]
    cluster.start()
    follow(Topic(cluster), homes, move)


@on_nodes(2)
def test_move_between_nodes(cluster):
    """The same when its only replica moves to another node."""
    def move(target: int) -> None:
        # Compact arrays of one topic, one partition and one replica, with empty tagged fields.
        body = struct.pack(">xiB2sBiBi3x", 10_000, 2, b"\2t", 2, 0, 2, target + 1)
        with closing(wire.Connection(cluster.nodes[0].port)) as connection:
            reply = connection.ask(ALTER_PARTITION_REASSIGNMENTS, 0, body)
        expect(f"the error codes of the move ({reply!r})", (reply[5:7], reply[-6:-4]), (bytes(2), bytes(2)))

    cluster.start({"balance.enable": "false"})
    follow(Topic(cluster), [it.data for it in cluster.nodes], move)
