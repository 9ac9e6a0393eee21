"""Writes the results of a complete run into docs/compatibility-amqp.md."""

import re

import scene
from apps import HERE

from harness import install, rabbitmq
from harness.lab import Outcomes, table

# The title of each client, the file that pins its version, and the text before that.
PINS = {
    "pika": ("pika", "requirements.txt", "\npika"),
    "aio-pika": ("aio-pika", "requirements.txt", "aio-pika"),
    "celery": ("Celery", "requirements.txt", "celery"),
    "celery-quorum": ("On quorum queues: Celery", "requirements.txt", "celery"),
    "amqplib": ("amqplib", "node/package.json", '"amqplib"'),
    "go": ("amqp091-go", "go/go.mod", "amqp091-go"),
    "java": ("RabbitMQ's Java client", "java/pom.xml", "amqp-client"),
    "spring": ("Spring AMQP", "java/pom.xml", "spring-rabbit"),
}
# The heading of each file of scenarios.
SUBJECTS = {"routing": "Routing", "declaring": "Queues", "sending": "Publishing", "consuming": "Consuming",
            "limits": "Limits and dead letters", "errors": "Errors", "frames": "Frames"}
PAGE = """# Compatibility of AMQP 0-9-1 clients

<!-- Written by `cargo xtask full amqp`; do not edit. -->

Each cell has the result on one node of Walser, on three, and on RabbitMQ {peer}. ✓: passed. ✗: failed. –: not run.

## Clients

A program declares, publishes with confirms, consumes, acknowledges, and answers a request. Celery's runs tasks with a
countdown, a retry and results over `rpc://`. In a failover, each node is killed in turn while the client publishes and
consumes, and every confirmed message has to arrive.

{clients}
The scenarios below use pika or a bare socket. Their connections go to the nodes in turn. Errors are compared by code and
text, and bad frames by code.
{scenarios}"""


def write(outcomes: Outcomes) -> None:
    """Writes the page."""
    clients = [["client", "program", "failover"]]
    for client, (title, path, before) in PINS.items():
        pinned = re.findall(re.escape(before) + r"\D+([\d.]+)", (HERE / path).read_text())[0]
        clients.append([f"{title} {pinned}", "see below" if client == "pika" else outcomes.cell(client), outcomes.cell(f"failover-{client}")])
    scenarios = ""
    for module, heading in SUBJECTS.items():
        rows = [[str(it.__doc__), outcomes.cell(it.__name__)] for it in scene.ALL if it.__module__ == module]
        scenarios += f"\n## {heading}\n\n{table([['check', 'result'], *rows])}"
    (install.ROOT / "docs" / "compatibility-amqp.md").write_text(PAGE.format(peer=rabbitmq.VERSION, clients=table(clients), scenarios=scenarios))
