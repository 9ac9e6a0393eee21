"""Saves the results of a complete run in docs/results/nats.json."""

from clients.nats.apps import CLIENTS, HERE, SCENARIOS
from clients.nats.plan import CASES, GROUPS
from harness import natsserver
from harness.lab import Outcomes
from harness.results import outcome, publish
from harness.suite import pinned


def write(outcomes: Outcomes) -> None:
    """Saves the results, and renders the page."""
    titles = {
        "python": f"nats-py {pinned(HERE / 'requirements.txt', 'nats-py')}",
        "go": f"nats.go {pinned(HERE / 'go' / 'go.mod', 'nats.go')}",
        "node": f"nats.js {pinned(HERE / 'node' / 'package.json', 'transport-node')}",
        "websocket": "nats.js over WebSocket",
        "rust": f"async-nats {pinned(HERE / 'rust' / 'Cargo.toml', 'async-nats')}",
        "tool": f"`nats` {natsserver.TOOL_VERSION}",
    }
    rows = [outcome(outcomes.found, f"{it} {name}", titles[it], text) for name, text in SCENARIOS.items() for it in CLIENTS]
    rows += [outcome(outcomes.found, it.title, "nats-py or a bare socket", str(it.check.__doc__), group=group.heading)
             for module, group in GROUPS.items() for it in CASES if it.group == module]
    publish("nats", rows, peer=f"nats-server {natsserver.VERSION}")
