"""Moves partitions with `kafka-reassign-partitions` on three nodes, while producers write and a node is killed.

Each acknowledged record must keep its offset, a group must keep its commit, and only the replicas may have files.
"""

import json
import subprocess
from pathlib import Path

from tools.admin.tools import STEP_SECONDS_MAX, Fault, command, expect, output, until
from harness import cluster

# The topics under load, each with the acks of its producer.
ACKS = {"pair": "-1", "single": "1"}
OFFSETS = "__consumer_offsets"

# For partition 0 of each topic: the nodes with a replica, and the number of the log directory on each.
Plan = dict[str, dict[int, int]]


class Run:
    """The cluster and the tools that work on it."""

    def __init__(self, work: Path) -> None:
        self.work = work
        self.cluster = cluster.Cluster(work, 3)
        self.cluster.settings["offsets.topic.num.partitions"] = "1"
        for node in self.cluster.nodes:
            node.more_data = [node.work / "second"]
        self.dirs = {number: [node.data, *node.more_data] for number, node in enumerate(self.cluster.nodes, 1)}

    def walser(self, *arguments: str) -> str:
        """Runs a verb of our own command line."""
        return output([str(self.cluster.nodes[0].binary), *arguments, "--bootstrap-server", self.cluster.bootstrap])

    def reassign(self, action: str, plan: Plan | None = None, with_dirs: bool = True) -> str:
        """Runs Kafka's tool."""
        words = command("reassign.ReassignPartitionsCommand", self.cluster.bootstrap, *action.split())
        if plan is not None:
            partitions = [{"topic": topic, "partition": 0, "replicas": list(places),
                           "log_dirs": [str(self.dirs[node][at]) if with_dirs else "any" for node, at in places.items()]}
                          for topic, places in plan.items()]
            file = self.work / "plan.json"
            file.write_text(json.dumps({"version": 1, "partitions": partitions}))
            words += ["--reassignment-json-file", str(file)]
        return output(words)

    def has_files(self, plan: Plan, down: int | None = None) -> bool:
        """Whether the running nodes have exactly the directories of the plan."""
        running = [log_dir for node, dirs in self.dirs.items() if node != down for log_dir in dirs]
        found = {path for topic in plan for log_dir in running for path in log_dir.glob(f"{topic}-0*")}
        return found == {self.dirs[node][at] / f"{topic}-0" for topic in plan for node, at in plan[topic].items()}

    def move(self, plan: Plan, down: int | None = None) -> None:
        """Carries out a plan."""
        self.reassign(f"--execute --additional --timeout {STEP_SECONDS_MAX * 1000}", plan)
        until(f"the files are as in {plan}", lambda: self.has_files(plan, down))

    def acknowledged(self, topic: str) -> set[tuple[int, str]]:
        """The offsets and values that the producer has reported so far."""
        *lines, _unfinished = (self.work / f"{topic}.out").read_text().split("\n")
        events = [json.loads(line) for line in lines if "producer_send_success" in line]
        return {(event["offset"], event["value"]) for event in events}

    def go_on(self) -> None:
        """Waits until both producers have written more."""
        before = {topic: len(self.acknowledged(topic)) for topic in ACKS}
        until("the producers go on", lambda: all(len(self.acknowledged(t)) > before[t] + 100 for t in ACKS))

    def steps(self) -> None:
        """The moves."""
        self.go_on()
        read_one = ("topic", "consume", "pair", "--group", "g", "--max", "1", "-o", "json")
        first = json.loads(self.walser(*read_one))["offset"]
        self.move({"pair": {1: 1, 2: 1}, "single": {2: 1}, OFFSETS: {1: 1, 2: 0}})
        self.go_on()
        # Node 1 loses its replicas while it is down.
        self.cluster.nodes[0].kill()
        plan = {"pair": {3: 1, 2: 0}, "single": {3: 0}, OFFSETS: {3: 1}}
        self.move(plan, down=1)
        self.cluster.nodes[0].start()
        until("node 1 has deleted its replicas", lambda: self.has_files(plan))
        # This move cannot end, because node 1 cannot create the directory.
        blocker = self.dirs[1][0] / "single-0"
        blocker.symlink_to("nowhere")
        stuck = {"single": {1: 0, 2: 0}}
        self.reassign("--execute --additional", stuck, with_dirs=False)
        expect(self.reassign("--list"), "single-0: replicas: 3,1,2. adding: 1,2. removing: 3.")
        self.go_on()
        self.reassign("--cancel --preserve-throttles", stuck, with_dirs=False)
        blocker.unlink(missing_ok=True)
        until("the dropped replicas are deleted", lambda: self.has_files(plan))
        plan = {"pair": {1: 1, 2: 1}, "single": {1: 0}, OFFSETS: {2: 0, 1: 1}}
        self.move(plan)
        expect(self.reassign("--verify", plan), *(f"partition {topic}-0 is completed" for topic in plan))
        self.go_on()
        if json.loads(self.walser(*read_one))["offset"] != first + 1:
            raise Fault("the group has lost its commit")

    def compare(self, topic: str) -> None:
        """Checks that the topic has every acknowledged record."""
        acknowledged = self.acknowledged(topic)
        records = map(json.loads, self.walser("topic", "consume", topic, "-o", "json").splitlines())
        if lost := acknowledged - {(record["offset"], record["value"]) for record in records}:
            raise Fault(f"{topic} has lost {len(lost)} acknowledged records, such as {min(lost)}")
        print(f"{topic}: all {len(acknowledged)} acknowledged records are there")


def moves(work: Path) -> None:
    """The whole check."""
    run = Run(work)
    producers = []
    try:
        run.cluster.start()
        for topic, acks in ACKS.items():
            run.walser("topic", "create", topic, "--partitions", "1", "--replication-factor", "1")
            words = command("VerifiableProducer", run.cluster.bootstrap, "--topic", topic, "--acks", acks)
            with open(work / f"{topic}.out", "wb") as out:
                producers.append(subprocess.Popen([*words, "--throughput", "200"], stdout=out, stderr=subprocess.DEVNULL))
        run.steps()
        for topic in ACKS:
            run.compare(topic)
        if complaints := [line for line in run.cluster.complaints() if not ("node 1" in line and "offline" in line)]:
            raise Fault("\n".join(complaints))
    finally:
        for producer in producers:
            producer.kill()
            producer.wait()
        run.cluster.kill()
