"""Drives a run: starts the clients, makes the faults of the schedule, heals them, and ends everything in order.

Owns: the processes of the clients, and the driver's own part of the history. Does not judge the history.
"""

import contextlib
import functools
import subprocess
import threading
import time
from collections import Counter, defaultdict
from pathlib import Path

from faults.chaos import network, places, schedule
from faults.chaos.cluster import IN_SYNC_SECONDS_MAX, NamespacedCluster, NamespacedNode, Unready
from faults.chaos.history import Writer
from faults.chaos.operations import Operations
from faults.chaos.transactions import history as transactions
from harness import install

CLIENTS = ("confluent", "aio", "probe")
START_SECONDS_MAX = 60
# For the coordinator to end the transactions that producers left open.
STABLE_SECONDS_MAX = 60
# For the clients to get everything acknowledged or read at the end.
FINISH_SECONDS_MAX = 90
# The load goes on for so long after the last fault. An old commit that a cut held back may arrive seconds after it, and a
# later commit has to replace it: Kafka's protocol cannot tell that it is old.
CALM_SECONDS = 15
GIVE_UP_SECONDS = 3
# Right after a node has returned with another folder, the others may still list it as in sync.
NOTICE_SECONDS = 1


class Client:
    """A program with clients, and what it said."""

    def __init__(self, name: str, cluster: NamespacedCluster, histories: Path, logs: Path, seed: int, rate: int) -> None:
        self.name = name
        self.sent = 0
        self.problems: list[str] = []
        # What does not end the run.
        self.flaws: list[str] = []
        self.is_told_to_end = self.is_given_up = False
        self.said: dict[str, threading.Event] = defaultdict(threading.Event)
        certificates = cluster.nodes[0].setup.certificates
        secured = ["--certificates", str(certificates.directory)] if certificates else []
        with open(logs / f"{name}.log", "wb") as log:
            self.process = subprocess.Popen(
                [str(install.PYTHON), "-m", f"faults.chaos.clients.{name}", "--bootstrap", cluster.bootstrap, "--history",
                 str(histories), "--seed", str(seed), "--rate", str(rate), *secured],
                cwd=install.ROOT / "compat", stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True,
            )
        threading.Thread(target=self._listen, daemon=True).start()

    def _listen(self) -> None:
        assert self.process.stdout is not None
        for line in self.process.stdout:
            word, _, rest = line.strip().partition(" ")
            if word == "sent":
                self.sent = int(rest)
            elif word == "problem":
                self.problems.append(rest)
            elif word == "flaw":
                self.flaws.append(rest)
            else:
                self.said[word].set()

    def tell(self, *words: object) -> None:
        """Sends it a line."""
        assert self.process.stdin is not None
        try:
            self.process.stdin.write(" ".join(map(str, words)) + "\n")
            self.process.stdin.flush()
        except BrokenPipeError:
            pass

    def complaints(self) -> list[str]:
        """Its problems; that it has ended before it was told to is one."""
        code = self.process.poll()
        has_failed = code is not None and (code != 0 or not self.is_told_to_end) and not self.is_given_up
        return self.problems + [f"the clients in {self.name} ended with code {code}; see {self.name}.log"] * has_failed


class Driver:
    """One run; `backups` is a disk with room for the folder of one node."""

    def __init__(self, cluster: NamespacedCluster, histories: Path, backups: Path, seed: int, rate: int) -> None:
        self.cluster = cluster
        self.history = Writer(histories / "driver.history")
        self.operations = Operations(cluster, self.history, backups)
        apart = histories / transactions.DIRECTORY
        apart.mkdir()
        self.transactions = Writer(apart / "driver.history")
        self.transactional = Client("transactional", cluster, apart, histories.parent, seed, rate)
        # The prober has no rate.
        self.clients = [*(Client(name, cluster, histories, histories.parent, seed, rate) for name in CLIENTS), self.transactional]
        self.in_sync_seconds: list[float] = []
        self.steps: Counter[str] = Counter()
        self._began = time.monotonic()

    def say(self, text: str) -> None:
        """Prints a line with the time since the load began."""
        print(f"  {time.monotonic() - self._began:6.1f} s  {text}", flush=True)

    @property
    def sent(self) -> int:
        """Acknowledged records."""
        return sum(client.sent for client in self.clients)

    def complaints(self) -> list[str]:
        """What the clients complain of, and cannot go on after."""
        return [problem for client in self.clients for problem in client.complaints()]

    def flaws(self) -> list[str]:
        """What they complain of otherwise, each once."""
        return sorted({flaw for client in self.clients for flaw in client.flaws})

    def wait_for_load(self) -> None:
        """Waits until every family has written; without load, a fault proves nothing."""
        self.cluster.wait(lambda: "" if self.complaints() or all(client.sent for client in self.clients) else "no records",
                          START_SECONDS_MAX)

    # Faults.
    def play(self, step: schedule.Step) -> None:
        """Does one step, and waits until the cluster is whole again; raises `Unready`."""
        time.sleep(step.calm)
        nodes = ",".join(sorted({str(action.node) for action in step.actions} or {str(step.node)}))
        is_operation = step.name in schedule.OPERATIONS
        try:
            if is_operation:
                self.cluster.wait(self.cluster.not_whole, IN_SYNC_SECONDS_MAX)
            began = time.monotonic()
            self.history.note("fault", step.number, step.name, nodes)
            self.operations.prepare(step)
            self._act(step.actions)
            self.operations.perform(step)
            self.heal()
            self.history.note("healed", step.number, step.name, nodes)
            healed = time.monotonic()
            if is_operation:
                time.sleep(NOTICE_SECONDS)
            self.cluster.wait(self.cluster.not_whole, IN_SYNC_SECONDS_MAX)
        except Exception:
            self.say(f"{step} failed")
            raise
        self.in_sync_seconds.append(time.monotonic() - healed)
        self.steps[step.name] += 1
        self.say(f"{step} for {healed - began:.1f} s; in sync {self.in_sync_seconds[-1]:.1f} s later; {self.sent} records")

    def _act(self, actions: list[schedule.Action]) -> None:
        if [action.what for action in actions] == [schedule.KILL] * len(self.cluster.nodes):
            # No node may see another one die first.
            self.cluster.kill()
            return
        began, stopping = time.monotonic(), []
        for action in sorted(actions):
            time.sleep(max(began + action.after - time.monotonic(), 0))
            if action.what == schedule.STOP:
                thread = threading.Thread(target=self._stop, args=(self.cluster.nodes[action.node - 1],))
                thread.start()
                stopping.append(thread)
            else:
                self.hurt(action.what, action.node)
        for thread in stopping:
            thread.join()

    def _stop(self, node: NamespacedNode) -> None:
        try:
            node.stop()
        except Exception as error:  # shown at the end, like any complaint
            self.clients[0].problems.append(str(error))

    def hurt(self, what: str, number: int) -> None:
        """Does one thing to one node."""
        node, net = self.cluster.nodes[number - 1], self.cluster.net
        others = [other.number for other in self.cluster.machines if other is not node]
        if what == schedule.KILL:
            node.kill()
        elif what == schedule.FREEZE:
            node.freeze()
        elif what == schedule.FILL:
            # Half of the time to the last byte, else into the reserve that a broker keeps for itself.
            node.fill(0 if number % 2 else 8 << 20)
        for other in [network.CLIENTS] if what == schedule.UNSEEN else others:
            if what in (schedule.ISOLATE, schedule.MUTE, schedule.UNSEEN):
                net.cut(number, other)
            if what in (schedule.ISOLATE, schedule.DEAF, schedule.UNSEEN):
                net.cut(other, number)

    def heal(self) -> None:
        """Undoes everything that was done to any node."""
        everywhere = range(len(self.cluster.machines) + 1)
        for source in everywhere:
            for target in everywhere:
                if source != target:
                    self.cluster.net.join(source, target)
        dead = [node for node in self.cluster.nodes if node.process is None]
        for node in self.cluster.nodes:
            node.empty()
            node.thaw()
        self.cluster.start_together(dead)

    # The end.
    def _all_said(self, word: str) -> None:
        ends = time.monotonic() + FINISH_SECONDS_MAX
        for client in self.clients:
            while not client.said[word].wait(0.2):
                if client.process.poll() is not None:
                    return
                if time.monotonic() > ends:
                    raise Unready(f"the clients in {client.name} have not {word} everything within {FINISH_SECONDS_MAX} s")

    def finish(self) -> dict[tuple[str, int], int]:
        """Ends the load and has everything read; returns the ends of all partitions, and raises `Unready`."""
        if not self.complaints():
            time.sleep(CALM_SECONDS)
        for client in self.clients:
            client.tell("stop")
        self._all_said("stopped")
        self._end_transactions()
        ends = self.cluster.ends(self.cluster.nodes, places.PLACES)
        wanted = {place: ends[name] for place, name in enumerate(places.PLACES)}
        for place, end in wanted.items():
            self.history.note("end", place, end)
        for client in self.clients:
            if client is not self.transactional:
                client.tell("end", *(number for item in wanted.items() for number in item))
        self._all_said("read")
        if not self.complaints():
            for group in places.GROUPS.values():
                self.cluster.wait(functools.partial(self._behind, group, wanted), FINISH_SECONDS_MAX)
        self.close()
        # The members have left the groups, which may have written to an internal topic.
        return self.cluster.ends(self.cluster.nodes, self.cluster.assignment())

    def _end_transactions(self) -> None:
        """Waits until no transaction is open, and has the readers of transactions read up to there."""
        def ends(is_stable: bool) -> dict[tuple[str, int], int]:
            return self.cluster.ends(self.cluster.nodes, places.TRANSACTIONAL, is_stable)

        # The rules report a last stable offset that is stuck.
        with contextlib.suppress(Unready):
            self.cluster.wait(lambda: "" if ends(False) == ends(True) else "a transaction is open", STABLE_SECONDS_MAX)
        high, stable = ends(False), ends(True)
        for topic, partition in places.TRANSACTIONAL:
            self.transactions.note("stable", f"{topic}-{partition}", stable[topic, partition], high[topic, partition])
        self.transactions.flush()
        self.transactional.tell("end", *(number for item in enumerate(map(stable.get, places.TRANSACTIONAL)) for number in item))

    def _behind(self, group: str, wanted: dict[int, int]) -> str:
        offsets = self.cluster.committed(group)
        left = {places.name(place): (offsets.get(place, -1), end) for place, end in wanted.items()
                if offsets.get(place, -1) < end}
        return f"group {group} has not committed the end of (committed, end) {left}" if left else ""

    def close(self) -> None:
        """Ends the clients."""
        self._finish_all()
        for client in self.clients:
            try:
                client.process.wait(30)
            except subprocess.TimeoutExpired:
                client.problems.append(f"the clients in {client.name} did not end")
                client.is_given_up = True
                client.process.kill()
        self.history.flush()

    def give_up(self) -> None:
        """Ends clients that may be waiting for a broken cluster; they write their histories every second."""
        self._finish_all()
        time.sleep(GIVE_UP_SECONDS)
        for client in self.clients:
            client.is_given_up = True
            client.process.kill()
        self.history.flush()

    def _finish_all(self) -> None:
        for client in self.clients:
            client.is_told_to_end = True
            client.tell("finish")
