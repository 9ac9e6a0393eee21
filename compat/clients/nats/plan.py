"""Which scenario runs on which servers."""

import importlib
import inspect
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from clients.nats import apps, limits, scene
from harness.lab import PEER, Lab


@dataclass(frozen=True)
class Stage:
    """Servers that scenarios share."""

    name: str
    start: Callable[[Lab], object]
    peer_settings: str = ""


@dataclass(frozen=True)
class Group:
    """The scenarios of one file. Without a stage, each gets nodes of its own, and starts them."""

    heading: str
    stage: Stage | None
    sizes: tuple[int, ...] = (1, 3)


@dataclass(frozen=True)
class Case:
    """One scenario with one client."""

    group: str
    name: str
    client: str
    check: scene.Check
    stage: Stage
    sizes: tuple[int, ...]

    @property
    def title(self) -> str:
        """Its name among the outcomes."""
        return f"{self.client if self.group == 'programs' else self.group} {self.name}"


PLAIN = Stage("plain", Lab.start)
SMALL = Stage("limits", partial(Lab.start, settings=limits.SETTINGS), limits.PEER_SETTINGS)
SECURED = Stage("rights", Lab.start_secured)
EVERYWHERE = (1, 3, PEER)
GROUPS = {
    "framing": Group("Frames", PLAIN, EVERYWHERE),
    "limits": Group("Limits", SMALL, EVERYWHERE),
    "differences": Group("Where Walser differs on purpose", PLAIN),
    "actors": Group("Actors", PLAIN),
    "durable": Group("State, retries and reminders", PLAIN),
    "timed": Group("Timed pushes", PLAIN),
    "bound": Group("Stored events", PLAIN),
    "calling": Group("HTTP and the command line", PLAIN),
    "deadlines": Group("Fixed deadlines", PLAIN),
    "rights": Group("Logins, permissions and quotas", SECURED),
    "restarts": Group("Restarts and settings", None),
    "failover": Group("Failures in a cluster", None, (3,)),
}


def cases() -> list[Case]:
    """All scenarios. The importing of a group's file registers its scenarios."""
    found = [
        Case("programs", name, client, partial(apps.run, client, name), PLAIN, (1, 3) if name in apps.WALSER_ONLY else EVERYWHERE)
        for client in apps.CLIENTS
        for name in apps.SCENARIOS
        if apps.takes(client, name)
    ]
    for module, group in GROUPS.items():
        importlib.import_module(f"clients.nats.{module}")
        found += [
            Case(
                module,
                it.__name__,
                "python" if inspect.iscoroutinefunction(it) else "frames",
                it,
                group.stage or Stage(it.__name__, lambda _: None),
                group.sizes,
            )
            for it in scene.ALL
            if it.__module__ == f"clients.nats.{module}"
        ]
    return found


CASES = cases()
