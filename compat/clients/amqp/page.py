"""Saves the results of a complete run in docs/results/amqp.json."""

import scene
from apps import HERE

from harness import rabbitmq
from harness.lab import Outcomes
from harness.results import outcome, publish
from harness.suite import pinned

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
# The group of each file of scenarios.
SUBJECTS = {"routing": "Routing", "declaring": "Queues", "sending": "Publishing", "consuming": "Consuming",
            "limits": "Limits and dead letters", "streams": "Stream queues", "edges": "Edge cases", "errors": "Errors",
            "frames": "Frames"}


def write(outcomes: Outcomes) -> None:
    """Saves the results, and renders the page."""
    rows = []
    for client, (title, path, before) in PINS.items():
        # pika's program is the scenarios.
        checks = ({} if client == "pika" else {client: "program"}) | {f"failover-{client}": "failover"}
        rows += [outcome(outcomes.found, key, f"{title} {pinned(HERE / path, before)}", check) for key, check in checks.items()]
    rows += [outcome(outcomes.found, it.__name__, "pika or a bare socket", str(it.__doc__), group=group)
             for module, group in SUBJECTS.items() for it in scene.ALL if it.__module__ == module]
    publish("amqp", rows, peer=f"RabbitMQ {rabbitmq.VERSION}")
