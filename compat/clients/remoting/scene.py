"""What a scenario works with: a topic and a group of its own, and the producers and consumers of the client under test."""

import itertools
import time
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress
from dataclasses import asdict, dataclass, field
from typing import Any

from clients.remoting import frames
from clients.remoting.bridge import PATIENCE_SECONDS, Bridge, Delivery, Draft, Listener, Receipt, Refused, Settings
from clients.remoting.sites import Site, Walser
from harness import lab
from harness.lab import expect

QUEUES = 4
# How long a scenario waits for what must not come.
SILENCE_SECONDS = 1.5
JAVA = ("java5", "java4")
NUMBERS = itertools.count()


def until[T](what: str, probe: Callable[[], T]) -> T:
    """Waits for a true result. Some intervals of the clients are 30 seconds, and cannot be set."""
    result: T = lab.until(what, probe, PATIENCE_SECONDS)
    return result


def eventually(what: str, probe: Callable[[], object], wanted: object) -> None:
    """Waits for a result. The failure shows the last one."""
    end = time.monotonic() + PATIENCE_SECONDS
    while (found := probe()) != wanted and time.monotonic() < end:
        time.sleep(0.2)
    expect(what, found, wanted)


def refusal(what: str, action: Callable[[], object]) -> str:
    """The error of a call that has to fail."""
    try:
        action()
    except Refused as error:
        return str(error)
    raise RuntimeError(f"{what} is not refused")


def numbered(prefix: str, count: int) -> list[str]:
    """Bodies that sort in their order."""
    return [f"{prefix}{number:04}" for number in range(count)]


class Member:
    """A running producer or consumer. `got` has the messages of its listener."""

    def __init__(self, bridge: Bridge, settings: Settings, listener: Listener) -> None:
        def listen(step: str, message: Delivery) -> str:
            if step != "execute":
                self.got.append(message)
            return listener(step, message)

        self.bridge, self.settings, self.is_running = bridge, settings, True
        self.got: list[Delivery] = []
        bridge.listeners[settings.name] = listen
        bridge.call("start", name=settings.name, settings=asdict(settings))

    def stop(self) -> None:
        """Shuts it down, if it still runs."""
        if self.is_running and not self.bridge.is_dead:
            self.is_running = False
            self.bridge.call("stop", name=self.settings.name)

    def send(self, *messages: str | Draft, mode: str = "sync", queue: int = -1) -> list[Receipt]:
        """The modes are sync, async, oneway, batch, transaction and request. A `queue` is chosen by a selector."""
        drafts = [(Draft(it) if isinstance(it, str) else it).encoded(self.settings.topic) for it in messages]
        return [Receipt(**it) for it in self.bridge.call("send", name=self.settings.name, mode=mode, queue=queue, messages=drafts)]

    def tries(self, message: str | Draft, **how: Any) -> bool:
        """Whether a send succeeds."""
        with suppress(Refused):
            return bool(self.send(message, **how))
        return False

    def insists(self, message: str, **how: Any) -> None:
        """Repeats a send until it succeeds."""
        def outcome() -> str:
            try:
                self.send(message, **how)
            except Refused as error:
                return str(error)
            return ""

        eventually(f"the error of the send of {message[:40]}", outcome, "")

    def spread(self, prefix: str) -> list[str]:
        """Sends a message to each queue, and returns the bodies."""
        bodies = numbered(prefix, QUEUES)
        for queue, body in enumerate(bodies):
            self.send(body, queue=queue)
        return bodies

    def bodies(self) -> list[str]:
        """What it has got so far, in that order."""
        return [it.body for it in self.got]

    def awaits(self, bodies: Iterable[str]) -> dict[str, Delivery]:
        """Waits until it has got at least these. Returns the first delivery of each body."""
        def missing() -> list[str]:
            return sorted(it[:40] for it in (wanted - Counter(self.bodies())).elements())

        wanted = Counter(bodies)
        eventually(f"messages that the {self.settings.kind} client has not got", missing, [])
        return {it.body: it for it in reversed(self.got)}

    def gets(self, bodies: list[str]) -> dict[str, Delivery]:
        """Like `awaits`, but nothing else may come."""
        first = self.awaits(bodies)
        time.sleep(SILENCE_SECONDS)
        expect("deliveries too many", [it[:40] for it in (Counter(self.bodies()) - Counter(bodies)).elements()], [])
        return first


@dataclass
class Scene:
    """One run of a scenario. `name` is that of its topic and its group. Its clients go to the nodes in turn."""

    name: str
    site: Site
    bridge: Bridge
    cleanup: ExitStack
    # How many scenarios share the site.
    company: int = 1
    turns: Any = field(default_factory=lambda: itertools.count(next(NUMBERS)))

    @property
    def walser(self) -> Walser:
        """The site of a scenario that does not run on the peer."""
        assert isinstance(self.site, Walser)
        return self.site

    @property
    def is_peer(self) -> bool:
        """Whether the server is Apache's."""
        return not isinstance(self.site, Walser)

    def servers(self) -> str:
        """The next name server."""
        return str(self.site.names[next(self.turns) % len(self.site.names)])

    def start(self, kind: str, listener: Listener, **settings: Any) -> Member:
        """Starts a client, which ends with the scenario."""
        def stop() -> None:
            with suppress(RuntimeError):
                member.stop()

        usual: dict[str, Any] = {"servers": self.servers(), "group": self.name, "topic": self.name}
        member = Member(self.bridge, Settings(f"{self.name}-{next(NUMBERS)}", kind, **usual | settings), listener)
        self.cleanup.callback(stop)
        return member

    def producer(self, **settings: Any) -> Member:
        """A plain producer."""
        return self.start("producer", lambda *_: "unknown", **settings)

    def consumer(self, kind: str = "push", answer: Callable[[Delivery], str] = lambda _: "done", **settings: Any) -> Member:
        """A consumer."""
        self.site.prepare_group(settings.get("group", self.name))
        return self.start(kind, lambda _, message: answer(message), **settings)

    def committed(self) -> int:
        """The sum of the group's offsets."""
        fields = {"consumerGroup": self.name, "topic": self.name}
        answers = [frames.ask(self.site.brokers[0], frames.GET_OFFSET, fields | {"queueId": it}) for it in range(QUEUES)]
        return sum(int(it.fields["offset"]) for it in answers if it.code == frames.OK)


@dataclass
class Scenario:
    """A check, and where it runs. Its docstring is its row on the page."""

    check: Callable[[Scene], None]
    stage: str
    # Empty means all.
    clients: tuple[str, ...]
    on_peer: bool
    # 0 leaves it to the scenario to create its topic.
    queues: int
    # Slow ones start first.
    is_slow: bool


SCENARIOS: dict[str, Scenario] = {}


def scenario(stage: str = "open", clients: tuple[str, ...] = (), on_peer: bool = True, queues: int = QUEUES,
             is_slow: bool = False) -> Callable[[Callable[[Scene], None]], None]:
    """Registers a check under its name."""
    def register(check: Callable[[Scene], None]) -> None:
        SCENARIOS[check.__name__] = Scenario(check, stage, clients, on_peer, queues, is_slow)

    return register
