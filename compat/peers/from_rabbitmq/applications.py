"""Telegraf, Nameko, oslo.messaging and Watermill give the same results on RabbitMQ and on Walser."""

import json
import os
import shutil
import time
from functools import partial
from pathlib import Path
from typing import Any

from harness import install
from harness.cache import Tool
from harness.lab import expect
from peers.from_rabbitmq.api import field
from peers.from_rabbitmq.comparing import Table, across_nodes, catch_up, on_rabbitmq, side_by_side
from peers.from_rabbitmq.monitoring import traffic
from peers.from_rabbitmq.servers import Lab, Server, compare
from peers.from_rabbitmq.tools import output

HERE = Path(__file__).resolve().parent
# The fields of Telegraf's metrics that must be equal.
EQUAL = {
    "rabbitmq_overview": "messages messages_ready messages_unacked channels connections consumers queues messages_acked "
                         "messages_delivered messages_delivered_get messages_published return_unroutable",
    "rabbitmq_queue": "consumers messages messages_ready messages_unack messages_ack messages_deliver messages_deliver_get "
                      "messages_publish messages_redeliver",
    "rabbitmq_exchange": "messages_publish_in messages_publish_out",
    "rabbitmq_node": "running mem_alarm disk_free_alarm",
}
# These depend on the broker or on its number of nodes. Telegraf reports 0 for one that is missing.
POSITIVE = {"rabbitmq_overview": "amqp_listeners exchanges",
            "rabbitmq_node": "disk_free disk_free_limit fd_total fd_used mem_limit mem_used mem_total uptime"}


def build_go(name: str, directory: Path) -> None:
    """Fetches a program's modules, and compiles it."""
    shutil.copytree(HERE / name, directory, dirs_exist_ok=True, copy_function=shutil.copy)
    install.run(f"the program for {name}", [install.go(), "build", "-buildvcs=false", "-o", "app", "."], cwd=directory,
                env=dict(os.environ, GOTOOLCHAIN="local"))


def go_program(name: str) -> Tool:
    """The program in a folder."""
    return Tool(name, sorted((HERE / name).iterdir()), partial(build_go, name))


TELEGRAF = go_program("telegraf")
WATERMILL = go_program("watermill")
FRAMEWORKS = install.python_tool("nameko-oslo", HERE / "python" / "requirements.txt")


def amqp_url(server: Server) -> str:
    """The broker's URL, without a virtual host."""
    return f"amqp://guest:guest@127.0.0.1:{server.amqp}"


def python_results(program: str, *arguments: str) -> Table:
    """What a program in the folder `python` prints."""
    return dict(json.loads(output(FRAMEWORKS.ready() / "bin" / "python", HERE / "python" / program, *arguments)))


def gather(server: Server) -> list[dict[str, Any]]:
    """Telegraf's metrics and errors."""
    return [json.loads(line) for line in output(TELEGRAF.ready() / "app", f"http://127.0.0.1:{server.management}").splitlines()]


def telegraf_results(server: Server) -> Table:
    """The errors on an idle broker, and the metrics after known traffic."""
    found: Table = {"errors when idle": [it["text"] for it in gather(server) if it["name"] == "error"]}

    traffic(server)
    catch_up(lambda: field(server.api("GET queues/shop/orders"), "message_stats.ack") == 2)
    time.sleep(6)
    metrics = gather(server)
    found["errors"] = [it["text"] for it in metrics if it["name"] == "error"]
    found["every node is reported"] = sum(it["name"] == "rabbitmq_node" for it in metrics) == len(server.api("GET nodes"))

    for metric in metrics:
        kind = metric["name"]
        tags = {name: value for name, value in sorted(metric.get("tags", {}).items()) if name not in ("url", "node")}
        if kind == "error" or (kind == "rabbitmq_exchange" and tags["exchange"] != "sales"):
            continue
        values = {name: metric["fields"][name] for name in EQUAL[kind].split()}
        values |= {f"{name} is positive": metric["fields"].get(name, 0) > 0 for name in POSITIVE.get(kind, "").split()}
        # All nodes share one row, so one that differs adds a value.
        for name, value in values.items():
            row = f"{kind} {' '.join(tags.values())}: {name}"
            found[row] = sorted({*found.get(row, []), value})
    return found


def nameko_results(server: Server) -> Table:
    """Calls, errors and events."""
    return python_results("with_nameko.py", amqp_url(server), f"http://guest:guest@127.0.0.1:{server.management}")


def oslo_results(server: Server) -> Table:
    """Calls, casts and notifications, and the stream that carried the fanout."""
    found = python_results("with_oslo.py", amqp_url(server))
    found["streams"] = [(it["name"], it["arguments"]) for it in server.api("GET queues") if it["type"] == "stream"]
    expect("the number of streams", len(found["streams"]), 1)
    return found


def watermill_results(server: Server) -> Table:
    """A work queue, a fanout, a transaction and a replay."""
    return dict(json.loads(output(WATERMILL.ready() / "app", amqp_url(server))))


def telegraf(lab: Lab) -> None:
    """Telegraf's rabbitmq input reports the overview, nodes, queues and exchanges without an error."""
    wanted = on_rabbitmq(lab, telegraf_results)
    expect("Telegraf's errors on RabbitMQ", wanted["errors"], [])

    lab.start()
    compare(telegraf_results(across_nodes(lab)), wanted)


def nameko(lab: Lab) -> None:
    """Nameko's test client prepares a virtual host, in which its services call each other and handle events."""
    side_by_side(lab, nameko_results)


def oslo(lab: Lab) -> None:
    """oslo.messaging works with quorum queues and stream fanout."""
    side_by_side(lab, oslo_results)


def watermill(lab: Lab) -> None:
    """Watermill's subscribers get the same messages, and close cleanly."""
    side_by_side(lab, watermill_results)


# These are installed before a test enters its own network.
NEEDS = {telegraf: TELEGRAF, nameko: FRAMEWORKS, oslo: FRAMEWORKS, watermill: WATERMILL}
