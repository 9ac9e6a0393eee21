"""The brokers of a run: each a process in its own network, with its data on its own disk.

Owns: starting and stopping them, what is done to one of them, and what they say about the cluster.
"""

import errno
import json
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Collection
from pathlib import Path
from typing import NamedTuple

from faults.chaos import messages, network, places, tls
from faults.crash import wire
from harness import brokers, cluster

PORT = 9092
SETTINGS = {
    "group.initial.rebalance.delay.ms": "0",
    "auto.create.topics.enable": "false",
    "log.cleaner.backoff.ms": "500",
    "transaction.state.log.num.partitions": "5",
    # So that there are several segments.
    "log.segment.bytes": "16777216",
}
FILLER = "filler"
ANSWER_SECONDS_MAX = 2.0
COMMAND_SECONDS_MAX = 90
# After a heal, all replicas must be in sync again within this time.
IN_SYNC_SECONDS_MAX = 60


class Setup(NamedTuple):
    """What all nodes share. They differ only in their id, address, folder and certificate."""

    binary: Path
    size: int
    # The nodes that `--join` names.
    join: tuple[int, ...]
    certificates: tls.Certificates | None = None


class NamespacedNode(cluster.Node):
    """One broker; `number` counts from 1 and is also its address."""

    ready_seconds_max = 30
    stop_seconds_max = 60
    # Kafka has no `walser` commands, and its last nodes do not stop without a quorum.
    is_walser = True
    # Besides Kafka's, in a run without TLS.
    protocols: tuple[str, ...] = ("amqp", "mqtt", "nats", "rocketmq", "http")

    def __init__(self, work: Path, disk: Path, number: int, setup: Setup) -> None:
        super().__init__(work, number, dict(SETTINGS))
        self.number, self.setup, self.disk = number, setup, disk
        self.data = disk / "data"
        self.variables = {"NO_COLOR": "1"}

    @property
    def bootstrap(self) -> str:
        return f"{network.address(self.number)}:{PORT}"

    @property
    def front_ends(self) -> tuple[str, str]:
        """Where it serves RocketMQ and HTTP, in a run without TLS."""
        return f"{network.address(self.number)}:8081", f"{network.address(self.number)}:9644"

    def command(self) -> list[str]:
        certificates = self.setup.certificates
        words = [str(self.setup.binary), "start", "--data-dir", ",".join(map(str, [self.data, *self.more_data])),
                 "--join", ",".join(f"{network.address(number)}:{PORT}" for number in self.setup.join)]
        settings = {"node.id": self.number, "listeners": f"{'SSL' if certificates else 'PLAINTEXT'}://{self.bootstrap}"}
        if certificates is None:
            words += ["--insecure", "--protocols", ",".join(self.protocols)]
        else:
            words += ["--protocols", "nats"]
            settings |= certificates.node_settings(self.number, self.setup.size)
        for key, value in (settings | self.settings).items():
            words += ["--set", f"{key}={value}"]
        return network.inside(self.number, *words)

    def walser(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Runs a command of `walser` against this node; raises OSError if it does not end."""
        options = self.setup.certificates.command_options() if self.setup.certificates else []
        try:
            return subprocess.run([str(self.setup.binary), *words, "-b", self.bootstrap, *options], stdin=subprocess.DEVNULL,
                                  capture_output=True, text=True, timeout=COMMAND_SECONDS_MAX, check=False)
        except subprocess.TimeoutExpired as error:
            raise TimeoutError(f"`walser {' '.join(words)}` did not end within {COMMAND_SECONDS_MAX} s") from error

    def output(self, *words: str) -> str:
        """What a command of `walser` prints; raises `Unready` if it fails."""
        done = self.walser(*words)
        if done.returncode != 0:
            raise Unready(f"`walser {' '.join(words)}` ended with code {done.returncode}:\n{done.stdout}{done.stderr}")
        return done.stdout

    def spawn(self) -> None:
        """Notes the time of the histories in the log, and starts the process without waiting for it."""
        with open(self.log, "a", encoding="utf-8") as log:
            log.write(f"---- started at {time.monotonic_ns() // 1000}\n")
        super().spawn()

    def start(self) -> float:
        """Starts it and waits for its first answer; returns the seconds this took."""
        began = time.monotonic()
        self.spawn()
        self.wait_until_serving()
        return time.monotonic() - began

    def wait_until_serving(self) -> None:
        """Waits for its first answer."""
        ends = time.monotonic() + self.ready_seconds_max
        while not self._is_serving():
            if self.ended() is not None:
                raise brokers.BrokerFault(f"node {self.number} ended at start with code {self.ended()}:\n{self.tail()}")
            if time.monotonic() > ends:
                raise brokers.BrokerFault(f"node {self.number} did not answer after {self.ready_seconds_max} s:\n"
                                          f"{self.tail()}")
            time.sleep(0.01)

    def _is_serving(self) -> bool:
        try:
            self.ask(messages.API_VERSIONS, 0, b"")
        except OSError:
            return False
        return True

    def freeze(self) -> None:
        """Stops all its threads, and waits until the last one has stopped."""
        if self.process is not None and self.ended() is None:
            os.kill(self.process.pid, signal.SIGSTOP)
            os.waitid(os.P_PID, self.process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def thaw(self) -> None:
        """Lets them go on."""
        if self.process is not None:
            self.process.send_signal(signal.SIGCONT)

    def fill(self, left: int) -> None:
        """Fills its disk up to this many bytes."""
        with open(self.disk / FILLER, "wb") as file:
            size = 0
            # In steps, because the broker takes room meanwhile.
            for step in (16 << 20, 1 << 16, 1 << 12):
                while shutil.disk_usage(self.disk).free >= left + step:
                    try:
                        os.posix_fallocate(file.fileno(), size, step)
                    except OSError as error:
                        if error.errno != errno.ENOSPC:
                            raise
                        break
                    size += step

    def empty(self) -> None:
        """Makes room again."""
        (self.disk / FILLER).unlink(missing_ok=True)

    def ask(self, api: int, version: int, body: bytes) -> bytes:
        """Sends one request over a new connection; raises OSError."""
        connection = wire.Connection(PORT, ANSWER_SECONDS_MAX, network.address(self.number))
        try:
            if self.setup.certificates is not None:
                connection.stream.close()
                connection.socket = tls.context(self.setup.certificates).wrap_socket(
                    connection.socket, server_hostname=network.address(self.number))
                connection.stream = connection.socket.makefile("rb")
            return bytes(connection.ask(api, version, body))
        finally:
            connection.close()

    def metadata(self) -> messages.Metadata:
        """The cluster as it describes it; raises OSError."""
        return messages.metadata(self.ask(*messages.ask_metadata()))


class Unready(Exception):
    """The cluster did not get where it should in time; says what was missing."""


class NamespacedCluster(cluster.Cluster):
    """All nodes, and the network between them."""

    nodes: list[NamespacedNode]  # type: ignore[assignment]

    def __init__(self, nodes: list[NamespacedNode], disk_mebibytes: int, members: int, net: network.Network | None = None) -> None:
        super().__init__(nodes[0].work.parent, 0)
        self.net = net or network.Network(len(nodes))
        self.machines = nodes
        # The nodes that belong to the cluster. Others may join it later.
        self.nodes = nodes[:members]
        for node in nodes:
            network.mount(node.disk, disk_mebibytes)
        self.copies = min(3, members)
        # Whether a partition counts as whole while a move adds a replica.
        self.allows_moves = False
        # The partitions that every node has to know.
        self.required: set[tuple[str, int]] = set()

    @property
    def voters(self) -> int:
        """How many nodes have to vote."""
        return 5 if len(self.nodes) >= 5 else 3 if len(self.nodes) >= 3 else 1

    def start(self) -> None:
        """Starts all nodes and creates the topics. If `--join` names only the first node, that one begins alone."""
        first = self.nodes[0]
        is_growing = first.setup.join == (first.number,)
        if is_growing:
            first.start()
            self._create(places.GROWN, -1)
        self.start_together([node for node in self.nodes if node.process is None])
        self.wait(self._members_missing, 60)
        if not is_growing:
            self._create(places.GROWN, -1)
        self._create(places.CHAOS, self.copies)
        self._create(places.LEDGER, -1)
        self._create(places.TABLE, self.copies)
        self.required = {*places.PLACES, *places.TRANSACTIONAL}
        self.settle()

    def settle(self) -> float:
        """Waits until the cluster is whole; returns the seconds this took."""
        return self.wait(self.not_whole, IN_SYNC_SECONDS_MAX)

    @staticmethod
    def start_together(nodes: list[NamespacedNode]) -> None:
        """Starts nodes together, because one may wait for another."""
        for node in nodes:
            node.spawn()
        for node in nodes:
            node.wait_until_serving()

    def _create(self, topic: str, copies: int) -> None:
        request = messages.ask_create(topic, places.PARTITIONS[topic], copies, places.SETTINGS.get(topic, {}))
        code, why = messages.created(self.nodes[0].ask(*request))
        if code:
            raise Unready(f"the topic {topic} was not created: error {code} {why}")

    def _members_missing(self) -> str:
        seen = self.nodes[0].metadata()
        return "" if len(seen.nodes) == len(self.nodes) else f"node 1 knows only the nodes {sorted(seen.nodes)}"

    def not_whole(self) -> str:
        """What is missing until all replicas are in sync and the quorum has all its voters; empty if nothing is."""
        return self._not_in_sync() or self._voters_missing()

    def _not_in_sync(self) -> str:
        for node in self.nodes:
            try:
                seen = node.metadata()
            except OSError as error:
                return f"node {node.number} does not answer: {error}"
            if len(seen.nodes) < len(self.nodes):
                return f"node {node.number} knows only the nodes {sorted(seen.nodes)}"
            for partition in seen.partitions:
                needed = self.copies if self.allows_moves else max(self.copies, len(partition.replicas))
                if partition.leader < 0 or len(partition.in_sync) < needed:
                    return (f"node {node.number} says that {partition.topic}-{partition.number} has the leader "
                            f"{partition.leader}, the replicas {partition.replicas} and in sync {partition.in_sync}")
            there = {(partition.topic, partition.number) for partition in seen.partitions}
            if not there >= self.required:
                return f"node {node.number} knows only the partitions {sorted(there)}"
        return ""

    def _voters_missing(self) -> str:
        if not self.nodes[0].is_walser:
            return ""
        done = self.nodes[0].walser("cluster", "status", "-o", "json")
        try:
            voters = json.loads(done.stdout)["voters"]
        except (ValueError, KeyError):
            return f"`walser cluster status` names no voters: {done.stdout}{done.stderr}"
        return "" if len(voters) >= self.voters else f"the quorum needs {self.voters} voters and has {voters}"

    def views(self) -> str:
        """What each node says about the cluster."""
        told = []
        for node in self.nodes:
            try:
                seen = node.metadata()
            except OSError as error:
                told.append(f"node {node.number}: {error!r}")
                continue
            short = [f"{partition.topic}-{partition.number} leader {partition.leader} epoch {partition.epoch} in sync "
                     f"{partition.in_sync}" for partition in seen.partitions if len(partition.in_sync) < self.copies]
            told.append(f"node {node.number}: nodes {sorted(seen.nodes)}, controller {seen.controller}, {len(short)} of "
                        f"{len(seen.partitions)} partitions are not in sync: {'; '.join(short[:3])}")
        return "\n    ".join(told)

    def wait(self, missing: Callable[[], str], seconds: float) -> float:
        """Waits until nothing is missing; returns the seconds this took."""
        began = time.monotonic()
        while True:
            try:
                what = missing()
            except OSError as error:
                what = str(error)
            if not what:
                return time.monotonic() - began
            for node in self.nodes:
                if node.ended() is not None:
                    raise Unready(f"node {node.number} ended by itself with code {node.ended()}:\n{node.tail()}")
            if time.monotonic() - began > seconds:
                raise Unready(f"not within {seconds:.0f} s: {what}\n    {self.views()}")
            time.sleep(0.1)

    def assignment(self) -> dict[tuple[str, int], tuple[int, ...]]:
        """The replicas of every partition, of internal topics too."""
        return {(partition.topic, partition.number): partition.replicas for partition in self.nodes[0].metadata().partitions}

    def ends(self, nodes: list[NamespacedNode], partitions: Collection[tuple[str, int]],
             is_stable: bool = False) -> dict[tuple[str, int], int]:
        """The high watermarks or last stable offsets of partitions that these nodes lead; raises `Unready`."""
        wanted = set(partitions)
        found: dict[tuple[str, int], int] = {}

        def missing() -> str:
            for node in nodes:
                for partition in node.metadata().partitions:
                    name = partition.topic, partition.number
                    if partition.leader == node.number and name in wanted and name not in found:
                        code, offset = messages.end(node.ask(*messages.ask_end(*name, is_stable)))
                        if code == messages.NONE:
                            found[name] = offset
            return f"no node tells the end of {sorted(wanted - set(found))}" if wanted - set(found) else ""

        self.wait(missing, 30)
        return found

    def committed(self, group: str) -> dict[int, int]:
        """The committed offsets of a group, from its coordinator; empty if nobody answers."""
        for node in self.nodes:
            try:
                code, offsets = messages.committed(node.ask(*messages.ask_committed(group)))
            except OSError:
                continue
            if code == messages.NONE and any(offset >= 0 for offset in offsets.values()):
                return offsets
        return {}

    def stop(self) -> None:
        """Stops all nodes in order, one after the other."""
        for node in self.nodes:
            if node.is_walser:
                node.stop()
            else:
                # The last ones would wait for a quorum. What they have written stays in the page cache.
                node.kill()

    def kill(self) -> None:
        """Ends all processes at the same moment."""
        for node in self.machines:
            if node.process is not None:
                node.process.kill()
        for node in self.machines:
            node.kill()

    def remove_disks(self) -> None:
        """Unmounts all disks, whose content is lost."""
        for node in self.machines:
            network.unmount(node.disk)
