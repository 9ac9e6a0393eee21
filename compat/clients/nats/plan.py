"""Which scenario runs with which client on which servers. It imports no client."""

from dataclasses import dataclass

from harness.cases import scenarios_in
from harness.lab import PEER

# The scenarios that each real client takes.
SCENARIOS = {
    "publish": "1,000 messages arrive in order.",
    "wildcards": "`*` and `>` match.",
    "queue": "The members of a queue group share the messages.",
    "headers": "Headers arrive.",
    "request": "A request gets its reply.",
    "parallel": "10,000 parallel requests get their own replies.",
    "unanswered": 'A request to nobody gets "no responders".',
    "drain": "A worker drains under load, and no request is lost.",
    "micro": "The services API serves, reports errors, and answers `$SRV`.",
    "jetstream": "The client finds JetStream.",
    "counter": "The client hosts durable counters, and a second worker finds their state.",
}
WALSER_ONLY = ("jetstream", "counter")
CLIENTS = ("python", "go", "node", "websocket", "rust", "tool")
# The `nats` tool cannot take these.
NOT_FOR_TOOL = ("parallel", "drain")


@dataclass(frozen=True)
class Group:
    """The scenarios of one file. Those of a stage share servers. Without a stage, each gets nodes of its own, and starts them."""

    heading: str
    stage: str | None
    sizes: tuple[int, ...] = (1, 3)


@dataclass(frozen=True)
class Case:
    """One scenario with one client."""

    group: str
    name: str
    client: str
    description: str
    stage: str
    sizes: tuple[int, ...]

    @property
    def title(self) -> str:
        """Its name among the tests and the outcomes."""
        return f"{self.client if self.group == 'programs' else self.group}.{self.name}"


PLAIN, SMALL, SECURED = "plain", "limits", "rights"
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
    """All scenarios."""
    found = [Case("programs", name, client, description, PLAIN, (1, 3) if name in WALSER_ONLY else EVERYWHERE)
             for client in CLIENTS for name, description in SCENARIOS.items() if client != "tool" or name not in NOT_FOR_TOOL]
    for module, group in GROUPS.items():
        found += [Case(module, it.name, "python" if it.is_async else "frames", it.description, group.stage or it.name, group.sizes)
                  for it in scenarios_in("clients.nats", module)]
    return found


CASES = cases()
