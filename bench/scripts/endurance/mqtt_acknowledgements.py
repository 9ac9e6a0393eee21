"""MQTT's PUBACK under the loads of the benchmarks of acknowledgements and of stalls, beside Mosquitto.

Mosquitto is one process that neither replicates nor writes a message, so it shows what the protocol and the client cost.
"""

from collections.abc import Sequence
from contextlib import ExitStack, nullcontext
from functools import partial

import acknowledgements
import stalls
from acknowledgements import NODES, Run, publish
from servers import WORK, Servers
from slow_nodes import environments

from clients.mqtt.lab import start_mosquitto
from harness import publishing
from harness.lab import until
from harness.ports import free_port

# The publishers put this prefix before their MQTT topics. Walser stores them in the Kafka topic of the same name.
PREFIX = "load"
HEAD = ["load", "server", "a second", "median in ms", "p99 in ms", "server with stalls", *stalls.COLUMNS]


def walser(cleanup: ExitStack, variables: Sequence[dict[str, str]] = ()) -> Run:
    """Three nodes, and a topic with a replica on each."""
    addresses = [f"127.0.0.1:{free_port()}" for _ in range(NODES)]
    servers = Servers("Walser", NODES, cleanup, variables, settings=[{"mqtt.listeners": it} for it in addresses])
    # The topic comes before its mapping, which would create it with one partition.
    servers.create(PREFIX, stalls.LOAD.partitions, "min.insync.replicas=2")
    until("all replicas to be in sync", lambda: servers.is_in_sync(PREFIX))
    servers.walser("config", "set", f"mqtt.rules={PREFIX}/={PREFIX}").check_returncode()
    return partial(publish, [f"mqtt://{it}" for it in addresses])


def mosquitto(cleanup: ExitStack) -> Run:
    """One process without persistence."""
    port, _ = start_mosquitto(WORK / "mosquitto", cleanup)
    return partial(publish, [f"mqtt://127.0.0.1:{port}"])


def table(names: list[str]) -> publishing.Table:
    """For each server, a row for each load and one for the stalls."""
    WORK.mkdir(parents=True, exist_ok=True)
    rows: list[dict[str, str]] = []
    for name in names:
        with ExitStack() as cleanup:
            run = walser(cleanup) if name == "Walser" else mosquitto(cleanup)
            rows += [dict(zip(acknowledgements.HEAD, it, strict=True)) for it in acknowledgements.measure("load", name, run)]

        with ExitStack() as cleanup:
            if name == "Walser":
                cells = stalls.row(name, walser(cleanup, environments()))
            else:
                # It has no sync that could stall.
                cells = stalls.row(name, mosquitto(cleanup), {"healthy": nullcontext})
            rows.append(dict(zip(["server with stalls", *stalls.COLUMNS], cells, strict=False)))
    return [HEAD, *([it.get(column, "") for column in HEAD] for it in rows)]
