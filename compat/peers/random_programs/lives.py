"""Programs for RocketMQ. A step is the whole life of one message: how it is sent, and how each of its deliveries ends.

Delays and retries take seconds, so a program does not wait after each step. All its messages are under way together.
The comparison then takes one step at a time: the answers that its producer has got, and all that its consumers have seen.
"""

import itertools
import random
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from accepted import accept
from engine import Difference, Step, shrunk

from clients.remoting import frames
from clients.rocketmq import apps, peer
from harness import brokers, install
from harness.lab import expect

STEPS, QUEUES = 1_000, 2
POLL_SECONDS = 0.2
# How long a program waits for a message that has to come, and for one that must not.
PATIENCE_SECONDS, QUIET_SECONDS = 45.0, 2.0
# Apache's timers round down.
EARLY_SECONDS = 0.25
WALSER_SETTINGS = {"rocketmq.transaction.check.interval.ms": "1000", "group.share.min.record.lock.duration.ms": "1000"}
APACHE_SETTINGS = """
    recallMessageEnable=true
    enableMixedMessageType=true
    timerPrecisionMs=100
    transactionTimeOut=1000
    transactionCheckInterval=1000
    transactionCheckMax=1000
    transactionOpBatchInterval=200
    brokerFastFailureEnable=false
    osPageCacheBusyTimeOutMills=30000
    mappedFileSizeCommitLog=67108864
    mappedFileSizeConsumeQueue=60000
    maxHashSlotNum=10000
    maxIndexNum=1000000
"""
BOOKKEEPING = ["MSG_REGION", "TRACE_ON", "WAIT", "REAL_TOPIC", "REAL_QID", "TIMER_ENQUEUE_MS", "TIMER_DEQUEUE_MS", "TIMER_OUT_MS",
               "TRANSACTION_CHECK_TIMES", "preparedTransactionOffset"]
Seen = dict[str, object]
_numbers = itertools.count()


def prepare() -> None:
    """Installs the peer and the gRPC stub."""
    apps.built("apache")
    apps.PYTHON.ready()


def start_apache(work: Path, cleanup: ExitStack, has_grpc: bool) -> list[int]:
    """Returns the ports for Remoting and for gRPC. Apache listens on every address, so the program has to be isolated."""
    options = [*install.JVM_OPTIONS, "-Xmx1g", "-XX:+UnlockDiagnosticVMOptions", "-XX:-BytecodeVerificationRemote"]
    server = peer.Apache(work, cleanup, options, APACHE_SETTINGS, brokers.free_port() if has_grpc else 0)
    server.start()
    return [server.port, server.grpc_port]


def drop(difference: str, sides: Sequence[Seen], *names: str) -> None:
    """Overlooks some fields of an accepted difference."""
    accept(difference)
    for side, name in itertools.product(sides, names):
        side.pop(name, None)


def drop_common(theirs: Seen, ours: Seen) -> None:
    """Overlooks the accepted differences of both protocols."""
    drop("rocketmq-bookkeeping", [theirs, ours], *BOOKKEEPING)
    if ours["event"] == "dead":
        drop("rocketmq-letter-origin", [ours], *(it for it in ours if it.startswith("__dlq.errors.")))


def content(dice: random.Random, lines: str = "two\nlines") -> dict[str, Any]:
    """What a producer can put into a message of any type, over both protocols. Most parts are often missing."""
    names = ["a", "A", "order.id", "é", "two words", "__own", "traceparent"]
    values = ["1", "true", " padded ", "é😀", "a=b;c", lines, "x" * 300]
    parts = {
        "body": dice.choice([b"\0", b"\xff\xfe", "é".encode(), b"long" * 50]),
        "queue": dice.randrange(QUEUES),
        "tag": dice.choice(["paid", "é", "two words", "*"]),
        "keys": dice.choices(["k", "K", "é", "order-7"], k=dice.randint(1, 3)),
        "properties": {it: dice.choice(values) for it in dice.sample(names, dice.randint(1, 4))},
        # Apache drops an open transaction if its producer's clock is days behind.
        "age_ms": dice.choice([1_234, 3_600_000, -60_000]),
        "trace": "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
        "is_packed": True,
    }
    return {name: it for name, it in parts.items() if dice.random() < 0.4}


@dataclass
class Life:
    """A message at one broker. `reactions` say how its next deliveries end."""

    id: str
    step: Step
    reactions: list[Any]
    born_ms: int
    seen: list[Seen] = field(default_factory=list)
    # The earliest time for its next delivery.
    due: float = 0.0


class Play(ABC):
    """One program at one broker, with a topic and a group of its own. A step is `(kind, detail, content, reactions)`."""

    def __init__(self, ports: list[int], name: str, cleanup: ExitStack) -> None:
        self.ports, self.name, self.cleanup = ports, name, cleanup
        self.lives: dict[str, Life] = {}
        self.awaited: set[str] = set()
        self.busy_until = 0.0

    @abstractmethod
    def send(self, number: int, step: Step) -> None:
        """Begins the lives of a step."""

    @abstractmethod
    def poll(self) -> None:
        """Takes all deliveries and checks that are there, and reacts to them."""

    def create(self, topic: str, queues: int, **fields: str) -> None:
        """Creates a topic as mqadmin does."""
        answer = frames.ask(f"127.0.0.1:{self.ports[0]}", frames.UPDATE_TOPIC, frames.topic_fields(topic, queues) | fields)
        expect(f"the code for the topic {topic} ({answer.remark})", answer.code, frames.OK)

    def begin(self, number: int, step: Step, part: int = 0) -> Life:
        """A new message."""
        born_ms = time.time_ns() // 10**6 - step[2].get("age_ms", 0)
        life = Life(f"{self.name.upper()}{number:08X}{part:02X}", step, list(step[3]), born_ms)
        return self.lives.setdefault(life.id, life)

    def wait(self, life: Life, due: float, has_to_come: bool = True) -> None:
        """Notes the earliest time for the next delivery."""
        life.due, self.busy_until = due, max(self.busy_until, due, time.time())
        (self.awaited.add if has_to_come else self.awaited.discard)(life.id)

    def arrive(self, message_id: str) -> Life:
        """The message that a consumer has got."""
        expect("the id of a message", message_id, message_id if message_id in self.lives else "one that was sent")
        life = self.lives[message_id]
        self.wait(life, life.due, has_to_come=False)
        return life

    def run(self, steps: list[Step]) -> list[list[Seen]]:
        """What has happened to each step."""
        polled = time.time()
        for number, step in enumerate(steps):
            self.send(number, step)
            if time.time() > polled + POLL_SECONDS:
                self.poll()
                polled = time.time()
        while True:
            began = time.time()
            self.poll()
            if began > self.busy_until + (PATIENCE_SECONDS if self.awaited else QUIET_SECONDS):
                break
            time.sleep(POLL_SECONDS)
        found: list[list[Seen]] = [[] for _ in steps]
        for life in self.lives.values():
            found[int(life.id[-10:-2], 16)] += life.seen
        return found


@dataclass
class Model:
    """The programs of one protocol. `overlook` removes the accepted differences from what the peer and Walser have shown."""

    draw: Callable[[random.Random], list[Step]]
    play: Callable[[list[int], str, ExitStack], Play]
    overlook: Callable[[Seen, Seen], None]


@dataclass
class Pair:
    """Apache and Walser, each by its ports for Remoting and for gRPC."""

    model: Model
    peer: list[int]
    walser: list[int]

    def differences(self, steps: list[Step]) -> list[Difference]:
        """The first difference of each step, with all steps before it."""
        def play(ports: list[int]) -> list[list[Seen]]:
            with ExitStack() as cleanup:
                return self.model.play(ports, name, cleanup).run(steps)

        name, found = f"c{next(_numbers):06}", []
        with ThreadPoolExecutor(2) as pool:
            both = list(pool.map(play, (self.peer, self.walser)))
        for count, lives in enumerate(zip(*both, strict=True), 1):
            for theirs, ours in itertools.zip_longest(*lives):
                theirs, ours = theirs or {"event": "nothing"}, ours or {"event": "nothing"}
                if theirs["event"] == ours["event"]:
                    self.model.overlook(theirs, ours)
                if theirs != ours:
                    names = [it for it in theirs | ours if theirs.get(it) != ours.get(it) and theirs["event"] == ours["event"]]
                    shown = [{it: side.get(it) for it in ("event", *names)} for side in (theirs, ours)]
                    found.append(Difference(steps[:count], shown[0], shown[1]))
                    break
        return found

    def compare(self, steps: list[Step], _quiet_seconds: float = 0.0) -> Difference | None:
        """The first difference."""
        return next(iter(self.differences(steps)), None)

    def find(self, steps: list[Step]) -> Difference | None:
        """A difference that shows twice, with few steps. A lost or doubled message counts at once."""
        if not (found := self.compare(steps)):
            return None
        if alone := self.compare(found.steps[-1:]):
            return self.simplest(alone)
        if again := self.compare(found.steps):
            return shrunk(again, self.compare)
        print(f"only once, with {found.steps[-1]}:\n  the peer: {found.theirs}\n  Walser:   {found.ours}\n", end="", flush=True)
        return found if "nothing" in f"{found.theirs}{found.ours}" else None

    def simplest(self, found: Difference) -> Difference:
        """Leaves out parts of the one message while a difference stays. One program tries all parts."""
        while True:
            kind, detail, parts, reactions = found.steps[-1]
            tries: list[Step] = [(kind, detail, {}, reactions)] * bool(parts)
            tries += [(kind, detail, parts, reactions[:-1])] * bool(reactions)
            tries += [(kind, detail, {name: it for name, it in parts.items() if name != gone}, reactions) for gone in parts]
            if not tries or not (smaller := self.compare(tries)):
                return found
            found = Difference(smaller.steps[-1:], smaller.theirs, smaller.ours)
