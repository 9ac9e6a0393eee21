"""Runs the JetStream scenarios of nats.js, async-nats and the `nats` tool. `clients/nats/apps.py` installs these clients.

A program gets a scenario, a name for its stream or bucket, and the URL of each node. It asks for a replica on each node.
It exits with 0, or prints what broke.

| scenario | checks |
|---|---|
| streams | create, update, describe, list, purge and delete |
| publish | message ids and expectations |
| pull | a durable consumer: fetch, ack, nak and confirmed ack |
| consume | a durable consumer that reads continuously |
| ordered, push | these kinds of consumer, with stored and new messages |
| get | gets through the API, and direct gets |
| delete | deleting a message with `no_erase`, which only nats.js can send |
| erase | deleting a message as the client does by default |
| key_value, objects | the stores |
| reports, view, bench | only the tool: its reports, its pager and its benchmarks |
"""

from contextlib import ExitStack
from pathlib import Path

from clients.jetstream import tool
from clients.nats import apps
from clients.nats.scene import Scene

HERE = Path(__file__).resolve().parent


def run(client: str, scenario: str, ports: list[int], cleanup: ExitStack) -> None:
    """Installs a client, and runs one of its scenarios."""
    command = apps.command(client, HERE)
    scene = Scene(scenario, {"nats": ports}, None, cleanup)
    if client == "tool":
        getattr(tool, scenario)(scene)
    else:
        apps.execute([*command, scenario, scene.name, *(f"nats://127.0.0.1:{port}" for port in ports)])
