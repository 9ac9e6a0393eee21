"""A cluster with all ways at work, and the checks that an event is made of.

Owns: the workers, what a person has given up, and the verdicts of the event that is being played. A wait for the ways ends when
they are there, or blames those that are not. It never raises, so that one stuck way does not hide the cells of the others.
"""

import itertools
import re
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from faults.chaos.cluster import NamespacedCluster
from faults.contract import clients, guarantees, history
from faults.contract.history import History, Span
from faults.contract.machine import BUDGET_BYTES, Machine
from faults.contract.ways import table
from faults.contract.ways.table import Way

# The waiting lane has at least so many acknowledged messages when an event begins.
BACKLOG = 3
# An idle node may use this share of a core, for heartbeats and for the long polls of its clients.
IDLE_SHARE_MAX = 0.15
IDLE_SECONDS = 1
# The share of the patience for a count or a finding to appear, or for a node to come to rest.
SHOW_SHARE = 1 / 3


class Trouble(NamedTuple):
    """Patterns for what names a trouble: in `walser cluster status`, in a finding of health, and in a metric that is not 0."""

    status: str
    health: str
    metric: str


class Stage:
    """`home` takes the logs of the clients, and `backups` the copy of a folder. A way has `patience` seconds for each step."""

    def __init__(self, cluster: NamespacedCluster, ways: list[Way], home: Path, backups: Path, patience: float) -> None:
        self.cluster, self.ways, self.home, self.backups, self.patience = cluster, ways, home, backups, patience
        self.machines = [it for it in cluster.machines if isinstance(it, Machine)]
        self.clients: list[clients.Clients] = []
        self.troubles: list[Span] = []
        # By way and rule.
        self.wrong: dict[tuple[str, int], list[str]] = defaultdict(list)
        self.tried: set[tuple[str, int]] = set()
        self._stuck: set[str] = set()
        self._reported: set[tuple[str, guarantees.Breach]] = set()
        self._began = self._caught_up = 0.0

    @property
    def nodes(self) -> list[Machine]:
        """The members of the cluster."""
        return [it for it in self.machines if it in self.cluster.nodes]

    @property
    def running(self) -> list[Machine]:
        """Those that have a process."""
        return [it for it in self.nodes if it.process]

    def others(self, node: Machine) -> list[Machine]:
        """All members but one."""
        return [it for it in self.nodes if it is not node]

    def note(self, text: str) -> None:
        """Adds a line to the driver's log, whose times are those of the histories."""
        self.home.mkdir(parents=True, exist_ok=True)
        with open(self.home / "driver.log", "a", encoding="utf-8") as log:
            print(f"{time.monotonic():.2f} {text}", file=log)

    # The clients.
    def open(self, bulk_rate: int = 0) -> None:
        """Starts the ways, and waits until each has delivered, and has settled if that takes only seconds."""
        clients.provide(self.nodes[0], self.ways)
        self.whole()
        hosts = [it.host for it in self.nodes]
        self.clients = [clients.Clients(way, hosts[turn % len(hosts):] + hosts[:turn % len(hosts)], self.home, bulk_rate)
                        for turn, way in enumerate(self.ways)]

        def is_at_work(way: Way, lane: History) -> bool:
            return (history.SETTLED if way.settle_seconds < 5 else history.DELIVERED) in lane.said

        # Twice the patience, because all clients start at once.
        self.wait(guarantees.DELIVERED, "delivers nothing on a healthy cluster", is_at_work, seconds=2 * self.patience)

    def close(self) -> None:
        """Ends the ways."""
        for worker in self.clients:
            worker.kill()

    def delivered(self) -> Counter[str]:
        """The records of each way that were acknowledged and have arrived."""
        return Counter({worker.way.name: sum(it.parts for lane in worker.lanes for it in lane.acknowledged(0) if it.deliveries)
                        for worker in self.clients})

    def tell(self, *words: object) -> None:
        """Gives all workers an order."""
        for worker in self.clients:
            worker.tell(*words)

    def via(self, writers: Machine, readers: Machine | None = None) -> None:
        """Moves the clients that can use any node. They go on to the other nodes when these fail."""
        self.tell("via", *(",".join(it.host for it in [first, *self.others(first)]) for first in (writers, readers or writers)))

    def leave(self, ways: Iterable[Way] | None = None) -> None:
        """The readers of the waiting lanes leave. With `ways`, it waits only for theirs."""
        now = time.monotonic()
        self.tell("away")
        # Some readers look at their orders only when a message comes.
        self.tell("hurry", 1)
        self.wait(guarantees.GO_ON, "cannot leave", lambda _, lane: lane.said.get(history.AWAY, 0) > now, (table.WAITING,), ways)

    def pile_up(self) -> None:
        """The readers of the waiting lanes leave, and a backlog grows."""
        self.leave()
        now = time.monotonic()
        self.tell("hurry", BACKLOG + 1)
        self.wait(guarantees.GO_ON, "takes no messages", lambda _, lane: len(lane.acknowledged(now)) >= BACKLOG, (table.WAITING,))

    def rest(self) -> None:
        """The writers pause."""
        now = time.monotonic()
        self.tell("rest")
        self.wait(guarantees.GO_ON, "gets no answer", lambda _, lane: lane.said.get(history.RESTING, 0) > now)

    def give_up(self, span: Span, messages: Iterable[Way], progress: Iterable[Way] = (), lanes: tuple[str, ...] = table.LANES) -> None:
        """A person gives up what these ways have stored in this time."""
        messages, progress = list(messages), list(progress)
        for worker, lane in self._lanes(lanes):
            lane.lost_messages += [span] * (worker.way in messages)
            lane.lost_progress += [span] * (worker.way in progress)

    # The cluster.
    def whole(self) -> None:
        """Starts the nodes that are down, and waits until all replicas are in sync; raises `Unready`."""
        self.cluster.start_together([it for it in self.cluster.nodes if it.process is None])
        self.cluster.wait(self.cluster.not_whole, 2 * self.patience)
        self.note("the cluster is whole")

    def lead(self, node: Machine | None) -> None:
        """Makes one node lead all that it has, by draining the others. `None` ends that. Raises `Unready`."""
        def missing() -> str:
            for other in sorted(self.nodes, key=lambda it: it is not node):
                self.running[0].web(f"{'PUT' if node and other is not node else 'DELETE'} nodes/{other.number}/drain")
            return ""

        def led_by_others() -> str:
            if node is None:
                return ""
            found = (it for it in node.metadata().partitions if node.number in it.replicas and it.leader != node.number)
            return next((f"a drained node leads {it.topic}-{it.number}" for it in found), "")

        self.cluster.wait(missing, self.patience)
        self.cluster.wait(led_by_others, self.patience)
        self.note(f"node {node.number} leads all" if node else "no node is drained")

    # The rules.
    def blame(self, rule: int, text: str, ways: Iterable[Way] | None = None) -> None:
        """Makes cells wrong; without `ways`, those of all."""
        for way in self.ways if ways is None else ways:
            self.wrong[way.name, rule].append(text)

    def wait(self, rule: int, what: str, is_there: Callable[[Way, History], bool], lanes: tuple[str, ...] = table.LANES,
             ways: Iterable[Way] | None = None, seconds: float = 0) -> None:
        """Waits for each lane. A lane that does not get there is blamed for `what`, and not waited for again in this event."""
        chosen, ends = list(self.ways if ways is None else ways), time.monotonic() + (seconds or self.patience)
        late = [(worker.way, lane) for worker, lane in self._lanes(lanes) if worker.way in chosen and lane.name not in self._stuck]
        while (late := [it for it in late if not is_there(*it)]) and time.monotonic() < ends:
            time.sleep(0.1)
        self.note(f"waited for rule {rule} ({what})")
        for way, lane in late:
            self._stuck.add(lane.name)
            error = f"; its last error: {lane.last_error}" if lane.said.get(history.ERROR, 0) > self._began else ""
            self.blame(rule, f"{lane.name} {what}{error}", [way])

    def go_on(self, when: str, ways: Iterable[Way] | None = None) -> None:
        """Rule 6: new messages are acknowledged in both lanes, and delivered in the live one."""
        now, ways = time.monotonic(), list(self.ways if ways is None else ways)
        self.tried |= {(it.name, guarantees.GO_ON) for it in ways}
        # One more, because a message that is open now does not count.
        self.tell("hurry", 3)
        self.wait(guarantees.GO_ON, f"takes no messages {when}", lambda _, lane: len(lane.acknowledged(now)) >= 2, ways=ways)
        self.wait(guarantees.GO_ON, f"delivers nothing new {when}", lambda _, lane: any(it.deliveries for it in lane.acknowledged(now)),
                  (table.LIVE,), ways)
        self._check_memory()

    def catch_up(self) -> None:
        """Rules 1 and 2: the readers of the waiting lanes return, and all that is acknowledged by now has to arrive."""
        now, stuck = time.monotonic(), set(self._stuck)

        def is_there(way: Way, lane: History) -> bool:
            owed = [it for it in guarantees.owed(lane, now) if (lane.name, guarantees.lost(it)) not in self._reported]
            # In a way with an order, a message that was passed is wrong, whether it still comes or not.
            return not owed or (way.is_ordered and any(it.deliveries for it in lane.since(now)))

        self.tell("back")
        self.wait(guarantees.DELIVERED, "does not catch up", is_there)
        self._caught_up, self._stuck = now, stuck
        self.judge()

    def named(self, trouble: Trouble, witness: Machine) -> None:
        """Rule 7: a healthy node has to name the trouble. The metric may be that of any node that answers."""
        def status() -> bool:
            done = witness.walser("cluster", "status")
            return bool(re.search(trouble.status, done.stdout + done.stderr, re.IGNORECASE))

        def health() -> bool:
            return any(re.search(trouble.health, f"{it['id']} {it['summary']}") for it in witness.web("GET health")["findings"])

        def metrics() -> bool:
            for node in [witness, *(it for it in self.running if it is not witness)]:
                with suppress(OSError):
                    if any(value and re.search(trouble.metric, name) for name, value in node.metrics().items()):
                        return True
            return False

        self.tried |= {(it.name, guarantees.NAMED) for it in self.ways}
        silent = {check: pattern for check, pattern in zip((status, health, metrics), trouble, strict=True) if pattern}
        ends = time.monotonic() + self.patience * SHOW_SHARE
        while silent and time.monotonic() < ends:
            for check in list(silent):
                with suppress(OSError):
                    if check():
                        del silent[check]
            time.sleep(0.5 * bool(silent))
        for check, pattern in silent.items():
            self.blame(guarantees.NAMED, f"nothing in {check.__name__} matches `{pattern}`")

    def drops(self) -> dict[str, float]:
        """The counters of dropped messages by name and reason, summed over the nodes. Messages that were refused do not count."""
        found: dict[str, float] = defaultdict(float)
        for node in self.running:
            for name, value in node.metrics().items():
                if "_dropped_total{" in name and "reason=" in name and 'reason="refused"' not in name:
                    found[name] += value
        return found

    def counted(self, before: dict[str, float], dropped: dict[Way, int], why: str, reason: str = "") -> None:
        """Rule 3: the counters have to grow by so many messages. Ways share counters, so the numbers should be powers of two."""
        self.tried |= {(it.name, guarantees.COUNTED) for it in dropped}
        ends = time.monotonic() + self.patience * SHOW_SHARE
        while True:
            now = self.drops()
            missing = {metric: sum(count for way, count in dropped.items() if way.drops == metric)
                       - int(sum(now[it] - before.get(it, 0) for it in now if it.startswith(metric) and reason in it))
                       for metric in {it.drops for it in dropped}}
            if max(missing.values(), default=0) <= 0 or time.monotonic() > ends:
                break
            time.sleep(0.5)
        for way, count in dropped.items():
            if missing[way.drops] > 0 and missing[way.drops] & count:
                self.blame(guarantees.COUNTED, f"{way.drops} lacks {missing[way.drops]} messages that {why}", [way])

    def shares(self, ways: Iterable[Way]) -> dict[Way, int]:
        """A power of two for each way, which differs from those of the others with its counter."""
        turns: dict[str, itertools.count[int]] = defaultdict(itertools.count)
        return {way: 1 << next(turns[way.drops]) for way in ways}

    def expire_and_rest(self, meanwhile: Callable[[], None] = lambda: None) -> None:
        """Rules 3 and 5: some messages expire while their readers are away, and the cluster is idle."""
        self.leave()
        self.rest()
        self.tell("idle")
        before, now = self.drops(), time.monotonic()
        brief = self.shares(it for it in self.ways if it.has_lifetime and it.lane(table.WAITING) not in self._stuck)
        for worker in self.clients:
            worker.tell("send", history.BRIEF, brief.get(worker.way, 0))
        self.wait(guarantees.GO_ON, "gets no answer", lambda way, lane: sum(bool(it.outcome) for it in lane.since(now)) >= brief[way],
                  (table.WAITING,), brief)
        # MQTT counts a lifetime in whole seconds.
        expired = time.monotonic() + table.BRIEF_SECONDS + 1.2
        self._check_idle()
        time.sleep(max(expired - time.monotonic(), 0))
        stored = {it.way: len(it.waiting.acknowledged(now)) for it in self.clients if it.way in brief}
        self.tell("work")
        self.tell("back")
        self.tell("hurry", 2)
        self.wait(guarantees.DELIVERED, "delivers nothing after messages have expired",
                  lambda _, lane: any(it.deliveries for it in lane.since(expired)), (table.WAITING,), brief)
        meanwhile()
        self.counted(before, stored, "have expired", 'reason="expired"')

    def _check_memory(self) -> None:
        for node in self.running:
            if (held := node.memory_bytes()) > BUDGET_BYTES:
                self.blame(guarantees.BOUNDED, f"node {node.number} holds {held >> 20} MiB, and its budget is {BUDGET_BYTES >> 20} MiB")

    def _check_idle(self) -> None:
        self.tried |= {(it.name, guarantees.BOUNDED) for it in self.ways}
        self._check_memory()
        busy = shares = dict.fromkeys(self.running, 1.0)
        ends = time.monotonic() + self.patience * SHOW_SHARE
        while busy and time.monotonic() < ends:
            before = {it: it.processor_seconds() for it in busy}
            time.sleep(IDLE_SECONDS)
            shares = {it: (it.processor_seconds() - before[it]) / IDLE_SECONDS for it in busy}
            busy = {it: share for it, share in shares.items() if share > IDLE_SHARE_MAX}
        self.note(f"idle nodes use {', '.join(f'{it:.0%}' for it in shares.values())} of a core")
        for node, share in busy.items():
            self.blame(guarantees.BOUNDED, f"node {node.number} uses {share:.0%} of a core while no client sends")

    # An event.
    def begin(self) -> None:
        """The trouble begins."""
        self._began = time.monotonic()
        self.troubles.append(Span(self._began, history.NEVER))

    def end(self) -> None:
        """The cluster is whole, and all ways have caught up."""
        self.troubles[-1] = Span(self._began, time.monotonic())

    def judge(self) -> None:
        """Applies rules 1, 2 and 9 to the histories. Each breach is reported once."""
        for worker, lane in self._lanes(table.LANES):
            found: dict[tuple[int, str], list[str]] = defaultdict(list)
            for breach in guarantees.breaches(worker.way, lane, self._caught_up, self.troubles):
                if (lane.name, breach) not in self._reported:
                    self._reported.add((lane.name, breach))
                    found[breach.rule, breach.what].append(breach.message)
            for (rule, what), names in found.items():
                self.blame(rule, f"{len(names)} messages of {lane.name} {what}: {' '.join(names[:8])}", [worker.way])
            if any(it.deliveries for it in lane.since(self._began)):
                self.tried.add((worker.way.name, guarantees.DELIVERED))
            if any(it.ids for it in lane.since(self._began)):
                self.tried.add((worker.way.name, guarantees.KEEPS_ID))
            if any(it.outcome == history.REFUSED for it in lane.since(0)):
                self.tried.add((worker.way.name, guarantees.NOT_DELIVERED))
            if (code := worker.process.poll()) is not None:
                self.blame(guarantees.GO_ON, f"its clients have ended with code {code}", [worker.way])

    def forget_verdicts(self) -> None:
        """Makes ready for the next event."""
        self.wrong, self.tried, self._stuck = defaultdict(list), set(), set()

    def _lanes(self, lanes: tuple[str, ...]) -> list[tuple[clients.Clients, History]]:
        return [(worker, lane) for worker in self.clients
                for name, lane in zip(table.LANES, worker.lanes, strict=True) if name in lanes]
