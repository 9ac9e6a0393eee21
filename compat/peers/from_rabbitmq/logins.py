"""What imported users may do, and `update-secret`."""

import time
from typing import Any

from harness.lab import PASSWORD, expect
from peers.from_rabbitmq.servers import Lab, compare, drain, send

EVERYTHING = {"configure": ".*", "write": ".*", "read": ".*"}
TAGS = {"app": [], "viewer": ["management"], "maker": ["policymaker"], "watcher": ["monitoring"]}
POLICY = {"pattern": "^none$", "definition": {"max-length": 1}}
# A user, a request, its body and its status.
REQUESTS = [
    ("app", "GET overview", None, 401), ("app", "GET queues/%2F", None, 401), ("app", "GET whoami", None, 401),
    ("viewer", "GET overview", None, 200), ("viewer", "GET queues/shop/orders", None, 200),
    ("viewer", "PUT queues/shop/new", {"durable": True}, 201), ("viewer", "PUT queues/%2F/new", {"durable": True}, 401),
    ("viewer", "GET queues/%2F/own", None, 401), ("viewer", "PUT policies/shop/p", POLICY, 401),
    ("viewer", "GET users", None, 401), ("viewer", "GET definitions", None, 401),
    ("viewer", "PUT users/viewer", {"password": PASSWORD, "tags": "administrator"}, 401),
    ("maker", "PUT policies/shop/p", POLICY, 201), ("maker", "PUT policies/%2F/p", POLICY, 401),
    ("maker", "DELETE policies/%2F/kept", None, 401), ("maker", "DELETE policies/shop/p", None, 204),
    ("maker", "PUT permissions/%2F/maker", EVERYTHING, 401), ("maker", "PUT vhosts/more", {}, 401),
    ("maker", "POST definitions", {"policies": [POLICY | {"vhost": "/", "name": "p"}]}, 401),
    ("watcher", "GET nodes", None, 200), ("watcher", "GET queues", None, 200), ("watcher", "GET users", None, 401),
    ("watcher", "DELETE queues/%2F/own/contents", None, 401),
    ("watcher", "POST queues/%2F/own/get", {"count": 1, "ackmode": "ack_requeue_true", "encoding": "auto"}, 401),
]


def rights(lab: Lab) -> None:
    """Patterns reach only AMQP's own queues, and each tag opens only its part of the API."""
    server = lab.open(is_secured=True)
    lab.walser("topic", "create", "payments")
    lab.walser("topic", "produce", "payments", stdin="secret\n")
    lab.walser("amqp", "import", lab.save({
        "vhosts": [{"name": "shop"}],
        "users": [{"name": name, "password": PASSWORD, "tags": tags} for name, tags in TAGS.items()],
        "permissions": [EVERYTHING | {"user": user, "vhost": vhost} for user, vhost in (("app", "/"), ("viewer", "shop"), ("maker", "shop"))],
        "queues": [{"vhost": "/", "name": "own", "durable": True}, {"vhost": "shop", "name": "orders", "durable": True}],
        "policies": [POLICY | {"vhost": "/", "name": "kept"}]}))
    time.sleep(1)
    app = ("app", PASSWORD)
    actions: dict[str, tuple[Any, str]] = {
        "publish to its queue": (lambda it: send(it, "", "own", "mine"), "ok"),
        "read its queue": (lambda it: drain(it, "own"), "ok"),
        "declare a queue on a Kafka topic": (lambda it: it.queue_declare("payments", durable=True), "403"),
        "declare a queue on MQTT's topic": (lambda it: it.queue_declare("mqtt", durable=True), "403")}
    found: dict[str, Any] = {name: server.attempt(action, app) for name, (action, _) in actions.items()}
    server.channel().queue_declare("payments", durable=True)
    adopted: dict[str, tuple[Any, str]] = {
        "read a Kafka topic": (lambda it: drain(it, "payments"), "403"),
        "write a Kafka topic": (lambda it: send(it, "", "payments", "forged"), "403"),
        "bind a Kafka topic": (lambda it: it.queue_bind("payments", "amq.fanout"), "403"),
        "purge a Kafka topic": (lambda it: it.queue_purge("payments"), "403"),
        "delete a Kafka topic's queue": (lambda it: it.queue_delete("payments"), "403")}
    found |= {name: server.attempt(action, app) for name, (action, _) in adopted.items()}
    wanted: dict[str, Any] = {name: outcome for name, (_, outcome) in (actions | adopted).items()}
    for user, request, body, status in REQUESTS:
        found[f"{user}: {request}"], wanted[f"{user}: {request}"] = server.ask(request, body, (user, PASSWORD)).status, status
    found["a wrong password"], wanted["a wrong password"] = server.ask("GET overview", login=("viewer", "wrong")).status, 401
    found["visible queues"] = sorted(it["name"] for it in server.ask("GET queues", login=("viewer", PASSWORD)).body)
    wanted["visible queues"] = ["new", "orders"]
    lab.login |= {"WALSER_USER": "app"}
    found["Kafka's protocol is refused"] = lab.run("topic", "produce", "own", stdin="forged\n").returncode != 0
    wanted["Kafka's protocol is refused"] = True
    compare(found, wanted)


def update_secret(lab: Lab) -> None:
    """A connection with a password stays usable, as in RabbitMQ."""
    channel = lab.open(is_secured=True).channel()
    channel.queue_declare("work", durable=True)
    for secret in (PASSWORD, "another one"):
        channel.connection.update_secret(secret, "renewal")
        send(channel, "", "work", secret)
    expect("the messages", drain(channel, "work"), [PASSWORD, "another one"])
