"""Runs one function against RabbitMQ and then against Walser, and compares the tables of outcomes that it returns."""

import json
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import Any

from harness import rabbitmq
from harness.lab import PATIENCE_SECONDS, until
from peers.from_rabbitmq import api
from peers.from_rabbitmq.servers import Lab, Server, compare

Table = dict[str, Any]
Probe = Callable[[Server], Table]
# RabbitMQ's outcomes serve for one node of Walser and for three.
KNOWN: dict[Probe, Table] = {}


def answers(server: Server, stage: str, steps: list[api.Step]) -> Table:
    """The status and the fields of each answer. A list of objects compares equal whatever the order of their keys."""
    found = api.answers(server, stage, steps)
    for value in found.values():
        if isinstance(value, list) and all(isinstance(it, dict) for it in value):
            value.sort(key=lambda it: json.dumps(it, sort_keys=True))
    return found


def has_statistics(server: Server) -> bool:
    """Whether a new RabbitMQ is ready. Its API answers with errors for a moment after the port opens."""
    return server.ask("GET overview").status == 200 and all("mem_used" in it for it in server.api("GET nodes"))


def on_rabbitmq(lab: Lab, probe: Probe, settings: str = "") -> Table:
    """The outcomes on a new RabbitMQ, which is stopped afterwards. They are saved beside the logs."""
    if probe not in KNOWN:
        with ExitStack() as cleanup:
            node = rabbitmq.start(lab.work / "rabbitmq", cleanup, ["amqp", "management"], f"collect_statistics_interval = 500\n{settings}")
            server = Server(node.ports["amqp"], node.ports["management"], cleanup)
            until("RabbitMQ's statistics", lambda: has_statistics(server))
            KNOWN[probe] = probe(server)
        (lab.work / "rabbitmq.json").write_text(json.dumps(KNOWN[probe], indent=1))
    return KNOWN[probe]


def side_by_side(lab: Lab, probe: Probe, is_secured: bool = False, differences: Table | None = None) -> Server:
    """Fails unless both brokers give the same outcomes, but for `differences`, which has Walser's. Returns Walser, which still runs."""
    wanted = on_rabbitmq(lab, probe) | (differences or {})
    server = lab.open(is_secured)
    compare(probe(server), wanted)
    return server


def across_nodes(lab: Lab) -> Server:
    """Walser with AMQP on its first node and the management API on its last, which must report the whole cluster."""
    server = lab.server()
    server.amqp = lab.ports["amqp"][0]
    return server


def catch_up(probe: Callable[[], object]) -> bool:
    """Gives late statistics time to arrive, and returns whether they did. If not, the comparison names what is missing."""
    with suppress(RuntimeError):
        return bool(until("the statistics", probe, PATIENCE_SECONDS / 2))
    return False
