"""Several Walser nodes in place of the one broker: `--nodes 3`.

Owns: the nodes, which of them is restarted or killed, and waiting until all replicas are in sync. It has the interface
of `brokers.Broker`, so the session does not know which of them it runs. Does not: decide when a node dies; the session
and `harness/kills.py` do. Invariant: they let only one node be down at a time, and wait for `settle` in between.
"""

import json
import subprocess
import time
from contextlib import closing

from faults.chaos import messages
from faults.crash import wire
from harness import brokers

# For nodes that start on a busy machine and copy what they have missed.
SETTLE_SECONDS_MAX = 60
STATUS_SECONDS_MAX = 10
# Says why a replica does not get back in sync.
LOG_LEVEL = "info,walser_broker::broker=debug,walser_replication=debug"


class Node(brokers.Broker):
    """One node of the cluster."""

    ready_seconds_max = 60

    def __init__(self, work, number, settings):
        super().__init__(work)
        # One dictionary for all nodes, so a changed setting holds for each that starts after it.
        self.settings = settings
        self.title = f"node {number}"
        # A member of the cluster; the first node has none.
        self.join = None

    def command(self):
        return [*super().command(), "--log-level", LOG_LEVEL, *(["--join", self.join] if self.join else [])]


class Cluster:
    """All nodes."""

    name = "walser"
    restarts = True

    def __init__(self, work, count):
        self.settings = dict(brokers.SETTINGS)
        self.nodes = [Node(work / f"node-{number}", number, self.settings) for number in range(1, count + 1)]
        self.size = count
        # What was missing when a wait for `settle` was over.
        self.unsettled = []

    @property
    def bootstrap(self):
        """The addresses of all nodes."""
        return ",".join(node.bootstrap for node in self.nodes)

    def start(self):
        """Starts all nodes and waits until they form a cluster; returns the seconds this took."""
        first, *others = self.nodes
        took = first.start()
        for node in others:
            node.join = first.bootstrap
            took += node.start()
        return took + self.settle()

    def stop(self):
        """Stops one node after the other. The last ones have no quorum left, which must not keep them from stopping."""
        for node in self.nodes:
            node.stop()

    def kill(self):
        """Ends all processes."""
        for node in self.nodes:
            node.kill()

    def status(self, node):
        """What `walser cluster status` says when it asks this node; raises BrokerFault."""
        command = [str(node.binary), "cluster", "status", "--bootstrap-server", node.bootstrap, "--output", "json"]
        try:
            done = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE,
                                  timeout=STATUS_SECONDS_MAX, check=False, text=True)
        except subprocess.TimeoutExpired as error:
            raise brokers.BrokerFault(f"{node.title} does not tell the state of the cluster") from error
        if done.returncode != 0:
            raise brokers.BrokerFault(f"{node.title} does not tell the state of the cluster: {done.stderr.strip()}")
        return json.loads(done.stdout)

    def _missing(self, node):
        """What is missing until this node sees a whole cluster; empty if nothing is."""
        try:
            status = self.status(node)
        except brokers.BrokerFault as error:
            return str(error)
        alive = [other["node"] for other in status["nodes"] if other["state"] == "alive"]
        if len(alive) < len(self.nodes):
            return f"{node.title} sees only the nodes {alive}"
        behind = status["under_replicated_partitions"]
        if behind:
            return f"{node.title} sees {len(behind)} partitions that are not in sync, such as {behind[0]}"
        try:
            with closing(wire.Connection(node.port)) as connection:
                partitions = messages.metadata(connection.ask(*messages.ask_metadata())).partitions
        except OSError as error:
            return f"{node.title} does not describe the topics: {error}"
        lent = next((one for one in partitions if one.leader != one.replicas[0]), None)
        return f"{node.title} sees that the preferred leader does not lead {lent}" if lent else ""

    def settle(self):
        """Waits until all nodes are there, are in sync and lead their partitions again; returns the seconds this took.

        If that takes too long, the run fails, but it goes on: clients must not notice a replica that is out of sync.
        """
        began = time.monotonic()
        while missing := next(filter(None, map(self._missing, self.nodes)), ""):
            if self.ended() is not None:
                raise brokers.BrokerFault(f"a node ended by itself with code {self.ended()}:\n{self.tail()}")
            if time.monotonic() - began > SETTLE_SECONDS_MAX:
                self.unsettled.append(f"after {SETTLE_SECONDS_MAX} s, {missing}")
                break
            time.sleep(0.2)
        return time.monotonic() - began

    def each(self):
        """The nodes that are restarted one after the other."""
        return self.nodes

    def leading(self):
        """The node that leads the most partitions."""
        leaders = {node["address"]: node["leaders"] for node in self.status(self.nodes[0])["nodes"]}
        return max(self.nodes, key=lambda node: leaders.get(node.bootstrap, 0))

    def ended(self):
        """The exit code of a node that ended by itself."""
        return next((code for node in self.nodes if (code := node.ended()) is not None), None)

    def tail(self, lines=10):
        """The ends of all logs."""
        return "\n".join(f"{node.title}:\n{node.tail(lines)}" for node in self.nodes)

    def complaints(self):
        """The panics and errors in all logs, and waits that were in vain."""
        return self.unsettled + [f"{node.title}: {line}" for node in self.nodes for line in node.complaints()]
