"""Saves the results of a complete run in docs/results/nats.json."""

from pathlib import Path

from clients.nats.plan import CASES, CLIENTS, GROUPS, SCENARIOS
from harness import natsserver
from harness.results import outcome, publish
from harness.suite import pinned

HERE = Path(__file__).resolve().parent


def write(found: dict[tuple[str, int], str]) -> None:
    """Saves the results, and renders the page."""
    titles = {
        "python": f"nats-py {pinned(HERE / 'requirements.txt', 'nats-py')}",
        "go": f"nats.go {pinned(HERE / 'go' / 'go.mod', 'nats.go')}",
        "node": f"nats.js {pinned(HERE / 'node' / 'package.json', 'transport-node')}",
        "websocket": "nats.js over WebSocket",
        "rust": f"async-nats {pinned(HERE / 'rust' / 'Cargo.toml', 'async-nats')}",
        "tool": f"`nats` {natsserver.TOOL_VERSION}",
    }
    rows = [outcome(found, f"{it}.{name}", titles[it], text) for name, text in SCENARIOS.items() for it in CLIENTS]
    rows += [outcome(found, it.title, "nats-py or a bare socket", it.description, group=group.heading)
             for module, group in GROUPS.items() for it in CASES if it.group == module]
    publish("nats", rows, peer=f"nats-server {natsserver.VERSION}")
