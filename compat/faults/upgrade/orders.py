"""The orders in which a cluster is upgraded, and one run of an order from the first start to the last check.

Invariant: at most one node is down, and the cluster is whole before the next one goes down. Every client makes
progress while a node is down and after it is back, so each mix of versions carries load.
"""

import time
from collections.abc import Callable
from pathlib import Path

from confluent_kafka import KafkaException

from faults.gateway import load as gateway
from faults.upgrade import checks, planted
from faults.upgrade.checks import Finding
from faults.upgrade.load import MIXED, Load, Writer
from faults.upgrade.nodes import Stuck, UpgradableCluster, UpgradableNode
from faults.upgrade.protocols import Protocols
from faults.upgrade.release import CLUSTER_VERSION, Release
from harness import brokers

# How many confirmations each client gets in each state of the cluster.
STEPS = 10
# A cluster with an old node gets this long to claim wrongly that it is upgraded.
MIXED_SECONDS = 3
DELETED_USER = "departed"


class Upgrade:
    """One cluster and its load. With `is_rehearsal`, the new binary may be a released one too."""

    def __init__(self, work: Path, release: Release, old: Path, new: Path, is_rehearsal: bool) -> None:
        self.release, self.old, self.new, self.is_rehearsal = release, old, new, is_rehearsal
        self.cluster = UpgradableCluster(work, old, release.protocols)
        self.protocols = Protocols(self.cluster) if release.protocols else None
        self.load = Load(self.cluster.bootstrap)
        self.gateway: gateway.Load | None = None
        self.began = time.monotonic()

    def say(self, text: str) -> None:
        """Prints a step."""
        print(f"    {time.monotonic() - self.began:5.1f} s  {text}", flush=True)

    def old_follower(self) -> UpgradableNode:
        """An old node that does not lead the metadata, or else the last old node."""
        leader = self.cluster.controller()
        return min((node for node in self.cluster.nodes if not node.is_new), key=lambda node: node is leader)

    def switch(self, node: UpgradableNode, *, to_new: bool = True, kill: bool = False) -> None:
        """Restarts a node with the other binary."""
        role = ", the metadata leader," if node is self.cluster.controller() else ""
        self.say(f"{node.title}{role} gets {'SIGKILL' if kill else 'SIGTERM'} and the {'new' if to_new else 'old'} binary")
        self._take_down(node, kill)
        node.binary, node.is_new = self.new if to_new else self.old, to_new
        self._bring_back(node)

    def create_topic(self) -> None:
        """Adds a topic and its writer."""
        self.say("a topic is created")
        self.load.add(Writer(MIXED, self.cluster.bootstrap))
        self._work()

    def delete_user(self) -> None:
        """Creates and deletes a user through a new node, which may send only the changes that old nodes know."""
        self.say("a user is created and deleted")
        new = next(node for node in self.cluster.nodes if node.is_new)

        def nodes_with_user() -> list[UpgradableNode]:
            return [node for node in self.cluster.nodes if DELETED_USER in node.output("user", "list")]

        new.output("user", "create", DELETED_USER, "--password-stdin", stdin="a-long-password")
        self.cluster.wait(lambda: "" if nodes_with_user() == self.cluster.nodes else "a node does not list the new user")

        new.output("user", "delete", DELETED_USER)
        self.cluster.wait(lambda: "a node still lists the deleted user" if nodes_with_user() else "")

    def wipe(self, node: UpgradableNode) -> None:
        """Replaces the disk of a node. Release 4ae1dc5 cannot do that."""
        if not self.is_rehearsal:
            self.say(f"{node.title} gets SIGKILL and an empty folder")
            self._take_down(node, kill=True)
            node.wipe(next(other for other in self.cluster.nodes if other is not node))
            self._bring_back(node)

    def _take_down(self, node: UpgradableNode, kill: bool) -> None:
        (node.kill if kill else node.stop)()
        self.cluster.wait(self.load.progress(STEPS))
        # The last old node could come back as it is.
        self._check_not_upgraded()

    def _bring_back(self, node: UpgradableNode) -> None:
        node.start()
        self._work()
        if not self.is_rehearsal and all(node.is_new for node in self.cluster.nodes):
            self.cluster.wait(self._not_upgraded)
            self.say("the cluster is upgraded")
            self._work()
        self._check_not_upgraded(MIXED_SECONDS)

    def _work(self) -> None:
        self.cluster.settle()
        self.load.reader.hand_over.set()
        self.cluster.wait(self.load.progress(STEPS))
        if self.gateway:
            self.cluster.wait(self.gateway.progress(STEPS))
        # The first answers may have come before the cluster noticed the restart.
        self.cluster.settle()

    def _not_upgraded(self) -> str:
        for node in self.cluster.nodes:
            status = node.status(self.new)
            if (told := (status.get("upgraded"), status.get("version"))) != (True, CLUSTER_VERSION):
                return f"all nodes are new, but `upgraded` and `version` are {told} when {node.title} is asked"
        return ""

    def _check_not_upgraded(self, seconds: float = 0) -> None:
        """While a node is old, asks each node that runs until it has answered and the time is over."""
        old = [node.title for node in self.cluster.nodes if not node.is_new]
        if self.is_rehearsal or not old:
            return
        until = time.monotonic() + seconds

        def missing() -> str:
            for node in (node for node in self.cluster.nodes if node.process):
                if not (status := node.status(self.new)):
                    return f"{node.title} does not tell the state of the cluster"
                # An old node tells no version.
                version = self.release.cluster_version
                told = (status.get("upgraded"), status.get("version") if node.is_new else status.get("version") or version)
                if told != (version > 1, version):
                    raise Stuck(f"{old[0]} is old, but `upgraded` and `version` are {told} when {node.title} is asked")
            return "the time is not over" if time.monotonic() < until else ""

        self.cluster.wait(missing)

    def _finish(self, protocols: Protocols, plant: bool) -> list[Finding]:
        if plant:
            planted.in_actor(self.cluster.nodes[0])
            self.cluster.wait(self.load.progress(STEPS))
        self.load.stop(protocols.writers)
        protocols.wait_for_readers()
        self.load.stop(protocols.readers)
        if plant:
            planted.in_messages(protocols)
        self.say(protocols.summary())
        return protocols.findings()

    def run(self, order: Callable[["Upgrade"], None], plant: bool) -> list[Finding]:
        """Runs an order and all checks. No node runs afterwards."""
        cluster, load, protocols = self.cluster, self.load, self.protocols
        findings = []
        try:
            cluster.start()
            load.start()
            if protocols:
                load.others = [*protocols.writers, *protocols.readers]
                protocols.start()
            # Release 4ae1dc5 can store a message twice.
            may_repeat = self.release.cluster_version == 1
            self.gateway = gateway.Load([node.front_ends for node in cluster.nodes], may_repeat)
            cluster.wait(load.progress(STEPS))
            self._work()
            order(self)
            findings += [Finding("gateway", line) for line in self.gateway.finish()]
            self.say(self.gateway.summary())
            if protocols:
                findings += self._finish(protocols, plant)
            load.stop([*load.writers])
            cluster.wait(load.unread)
            load.stop([load.reader])
            if plant:
                planted.in_cluster(load)
            cluster.settle()
            findings += checks.served(load)
            cluster.stop()
            if plant:
                planted.on_disk(cluster.nodes[0])
            findings += checks.stored(load, cluster.nodes)
            records = sum(len(records) for writer in load.writers for records in writer.acknowledged.values())
            self.say(f"checked {records} records, {load.transactor.progress} transactions and {load.reader.progress} commits")
        except (Stuck, brokers.BrokerFault, KafkaException, TimeoutError) as error:
            findings.append(Finding("stuck", str(error) or repr(error)))
        finally:
            findings += checks.errors(load)
            if self.gateway:
                self.gateway.kill()
            for client in load.clients:
                client.ending.set()
            cluster.kill()
        return findings + [Finding("log", line) for line in cluster.complaints()]


def leader_first(upgrade: Upgrade) -> None:
    """The metadata leader goes first, and the second node is killed. Then the founder of the cluster loses its disk."""
    upgrade.switch(upgrade.cluster.controller())
    upgrade.create_topic()
    upgrade.delete_user()
    upgrade.switch(upgrade.old_follower(), kill=True)
    upgrade.switch(upgrade.old_follower())
    upgrade.wipe(upgrade.cluster.nodes[0])


def leader_last(upgrade: Upgrade) -> None:
    """The metadata leader stays old to the end, and is killed. Then the next leader loses its disk."""
    upgrade.switch(upgrade.old_follower())
    upgrade.switch(upgrade.old_follower())
    upgrade.create_topic()
    upgrade.delete_user()
    upgrade.switch(upgrade.old_follower(), kill=True)
    upgrade.wipe(upgrade.cluster.controller())


def rollback(upgrade: Upgrade) -> None:
    """A new node leads the metadata, and goes back to the old binary while another node is still old."""
    upgrade.switch(upgrade.old_follower())
    upgrade.switch(upgrade.old_follower())
    # While the last old node restarts, a new one has to lead.
    upgrade.switch(upgrade.old_follower(), to_new=False)
    upgrade.create_topic()
    leader = upgrade.cluster.controller()
    node = max((node for node in upgrade.cluster.nodes if node.is_new), key=lambda node: node is leader)
    upgrade.switch(node, to_new=False)
    upgrade.switch(node)
    upgrade.switch(upgrade.old_follower())


ORDERS = {"leader-first": leader_first, "leader-last": leader_last, "rollback": rollback}
