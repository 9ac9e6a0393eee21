"""What Terraform and test fixtures set: descriptions of virtual hosts, limits, operator policies and topic permissions.

Each setting is read back, enforced over AMQP, and carried through a definitions file.
"""

import base64
import hashlib
import re
import time
from collections.abc import Callable
from functools import partial
from operator import methodcaller
from typing import Any

from pika.exceptions import AMQPConnectionError, ChannelClosedByBroker, ConnectionClosedByBroker

from harness import brokers
from harness.lab import PASSWORD, SPREAD_SECONDS, until
from peers.from_rabbitmq.api import PERMISSION, POLICY, Step, field
from peers.from_rabbitmq.comparing import Table, answers, catch_up, side_by_side
from peers.from_rabbitmq.servers import Lab, Login, Server, close, compare, drain, send

ANN = ("ann", PASSWORD)
BOB = ("bob", PASSWORD)
# Walser exports a password only if it came as one of RabbitMQ's hashes.
PASSWORD_HASH = base64.b64encode(b"salt" + hashlib.sha256(b"salt" + PASSWORD.encode()).digest()).decode()
EVERYTHING = {"configure": ".*", "write": ".*", "read": ".*"}
VHOST = "name description tags metadata.description metadata.tags"
TOPIC_PERMISSION = "user vhost exchange write read"
OWN_TOPICS = {"exchange": "amq.topic", "write": r"^{username}\.|^{vhost}\.|open", "read": r"^news\."}
CAP = {"pattern": "^capped", "apply-to": "queues", "priority": 1, "definition": {"max-length": 3, "message-ttl": 900_000}}


def reads(fields: str, *paths: str) -> list[Step]:
    """A GET of each path."""
    return [(f"GET {path}", None, fields) for path in paths]


def deletes(*paths: str) -> list[Step]:
    """A DELETE of each path."""
    return [(f"DELETE {path}", None, "") for path in paths]


DESCRIPTIONS: list[Step] = [
    step for body in ({"description": "Café", "tags": "a, b"}, {"description": "x", "tags": ["c", "d"]}, {}, {"description": "only"},
                      {"tags": ""}, {"description": "The shop", "tags": "production,eu"})
    for step in (("PUT vhosts/shop", body, ""), ("GET vhosts/shop", None, VHOST))]
USERS: list[Step] = [
    ("PUT vhosts/tight", {}, ""),
    *((f"PUT users/{it}", {"password_hash": PASSWORD_HASH, "tags": "policymaker"}, "") for it in ("ann", "bob")),
    *((f"PUT permissions/{vhost}/{user}", EVERYTHING, "") for vhost in ("shop", "tight") for user in ("ann", "bob"))]
LIMITS: list[Step] = [
    *reads("vhost", "vhost-limits"), *reads("user", "user-limits"),
    *((f"PUT {path}", {"value": value}, "error") for path, value in (
        ("vhost-limits/tight/max-connections", 2), ("vhost-limits/tight/max-queues", 9), ("vhost-limits/tight/max-queues", 2),
        ("vhost-limits/shop/max-queues", -1), ("vhost-limits/tight/unknown", 1), ("vhost-limits/tight/max-queues", "many"),
        ("vhost-limits/none/max-queues", 1), ("user-limits/bob/max-connections", 1), ("user-limits/bob/max-channels", 2),
        ("user-limits/bob/unknown", 1), ("user-limits/bob/max-channels", "many"), ("user-limits/nobody/max-channels", 1))),
    ("PUT vhost-limits/tight/max-queues", {}, "error"),
]
OPERATOR_POLICIES: list[Step] = [
    *(("PUT operator-policies/shop/trial", CAP | {"pattern": "^none$", "definition": definition}, "error") for definition in (
        {"expires": 100_000}, {"max-length-bytes": 5}, {"delivery-limit": 5}, {"overflow": "reject-publish"}, {"max-age": "1h"},
        {"dead-letter-exchange": "x"}, {"alternate-exchange": "x"}, {"max-length": "5"}, {})),
    ("PUT operator-policies/shop/trial", {"pattern": "^none$", "definition": {"max-length": 1}}, ""),
    *reads(POLICY, "operator-policies/shop/trial"), *deletes("operator-policies/shop/trial", "operator-policies/shop/trial"),
    ("PUT operator-policies/shop/bad", CAP | {"pattern": "("}, ""), ("PUT operator-policies/none/cap", CAP, ""),
    ("PUT operator-policies/shop/cap", CAP, ""),
    ("PUT operator-policies/shop/weaker", CAP | {"priority": 0, "definition": {"max-length": 1}}, ""),
    ("PUT operator-policies/shop/strict", {"pattern": "^strict", "definition": {"max-length": 2, "overflow": "reject-publish"}}, ""),
    # A policy and an operator policy may have the same name.
    ("PUT policies/shop/cap", {"pattern": "^capped-loose", "definition": {"max-length": 5, "message-ttl": 600_000}}, ""),
    ("PUT policies/shop/short", {"pattern": "^capped-short", "definition": {"max-length": 2}}, ""),
    ("PUT policies/shop/dropping", {"pattern": "^strict", "definition": {"overflow": "drop-head"}}, ""),
]
TOPIC_PERMISSIONS: list[Step] = [
    *(("PUT topic-permissions/shop/ann", OWN_TOPICS | change, "error") for change in (
        {}, {}, {"exchange": "amq.direct"}, {"exchange": "closed", "write": "", "read": ""}, {"write": "("})),
    ("PUT topic-permissions/shop/ann", {"write": "", "read": ""}, "error"),
    ("PUT topic-permissions/shop/nobody", OWN_TOPICS, "error"), ("PUT topic-permissions/none/ann", OWN_TOPICS, "error"),
    *((f"PUT exchanges/shop/{it}", {"type": "topic", "durable": True}, "") for it in ("closed", "free")),
]
READING: list[Step] = [
    *reads(VHOST, "vhosts/shop"), *reads("limits", "users/bob", "users/ann"),
    *reads("vhost value", "vhost-limits", "vhost-limits/tight", "vhost-limits/%2F", "vhost-limits/none"),
    *reads("user value", "user-limits", "user-limits/bob", "user-limits/ann", "user-limits/nobody"),
    *reads(POLICY, "operator-policies", "operator-policies/shop", "operator-policies/shop/cap", "operator-policies/none", "policies/shop"),
    *reads(TOPIC_PERMISSION, "topic-permissions", "topic-permissions/shop/ann", "topic-permissions/shop/bob",
           "users/ann/topic-permissions", "vhosts/shop/topic-permissions", "users/nobody/topic-permissions"),
]
EXPORTED: list[Step] = [
    ("GET definitions", None, "topic_permissions parameters.component parameters.vhost parameters.name global_parameters?"),
    ("GET definitions/tight", None, "parameters limits"), ("GET definitions/shop", None, "description metadata.tags parameters.name")]
LIFTING: list[Step] = deletes(
    "vhost-limits/tight/max-connections", "vhost-limits/tight/max-connections", "vhost-limits/tight/max-queues",
    "vhost-limits/none/max-queues", "user-limits/bob/max-connections", "user-limits/bob/max-channels", "user-limits/nobody/max-channels",
    "operator-policies/shop/cap", "operator-policies/shop/weaker", "operator-policies/shop/strict", "topic-permissions/shop/ann/closed",
    "topic-permissions/shop/ann", "topic-permissions/shop/ann")
# A policymaker may not change what an operator has set.
FORBIDDEN = {"PUT vhost-limits/tight/max-queues": {"value": 99}, "DELETE vhost-limits/tight/max-queues": None,
             "PUT user-limits/bob/max-channels": {"value": 99}, "PUT operator-policies/shop/cap": CAP,
             "DELETE operator-policies/shop/cap": None, "PUT topic-permissions/shop/ann": OWN_TOPICS,
             "DELETE topic-permissions/shop/ann": None, "GET topic-permissions": None}


def outcome(action: Callable[[], object], has_text: bool = True) -> str:
    """`ok`, or whether the broker closed the channel or the connection, with its code and text."""
    try:
        action()
    except (ChannelClosedByBroker, ConnectionClosedByBroker) as error:
        return f"{type(error).__name__} {error.reply_code} {error.reply_text if has_text else ''}"
    except AMQPConnectionError as error:
        # pika keeps only the text of a refused login.
        refusal = re.search(r"\((\d+)\) .(.*?). \(host", repr(error).replace("\\", ""))
        return f"login {refusal[1]} {refusal[2]}" if refusal else repr(error)
    return "ok"


def on_channel(server: Server, action: Callable[[Any], object], login: Login = ANN, vhost: str = "shop") -> str:
    """The outcome of an action on a new connection."""
    channel = server.channel(login, vhost)
    found = outcome(partial(action, channel))
    close(channel.connection)
    return found


def vhost_limits(server: Server) -> Table:
    """Opens three connections and declares three queues in a virtual host."""
    held = [server.channel(ANN, "tight") for _ in range(2)]
    found: Table = {"a third connection": outcome(lambda: close(server.channel(ANN, "tight").connection))}
    close(held.pop().connection)
    time.sleep(SPREAD_SECONDS)

    for number, queue in enumerate("abac", 1):
        found[f"declaration {number}, of {queue}"] = outcome(partial(held[0].queue_declare, queue, durable=True))
    found["a queue through the API"] = server.ask("PUT queues/tight/d", {"durable": True}, ANN).status
    server.ask("DELETE queues/tight/a", login=ANN)
    found["a queue in place of a deleted one"] = on_channel(server, lambda it: it.queue_declare("e", durable=True), vhost="tight")

    for queue in "bcde":
        server.ask(f"DELETE queues/tight/{queue}", login=ANN)
    close(held[0].connection)
    return found


def user_limits(server: Server) -> Table:
    """Opens two connections and three channels as one user."""
    connection = server.channel(BOB, "shop").connection
    found: Table = {"a second connection, to another virtual host": outcome(lambda: close(server.channel(BOB, "tight").connection))}
    connection.channel().close()
    time.sleep(SPREAD_SECONDS)

    found["a channel in place of a closed one"] = outcome(connection.channel)
    time.sleep(SPREAD_SECONDS)
    # RabbitMQ's text names the node in place of the user.
    found["a third channel"] = outcome(connection.channel, has_text=False)
    close(connection)
    return found


def operator_limits(server: Server) -> Table:
    """Sends six messages to queues whose arguments, policies and operator policies disagree."""
    queues = {"capped": None, "capped-loose": None, "capped-short": None, "capped-long-argument": {"x-max-length": 5},
              "capped-short-argument": {"x-max-length": 1}, "strict": None, "unlimited": None}
    channel = server.channel(ANN, "shop")
    found: Table = {}
    for queue, arguments in queues.items():
        channel.queue_declare(queue, durable=True, arguments=arguments)
        found[f"what {queue} confirms"] = [text for text in "123456" if send(channel, "", queue, text)]

    time.sleep(SPREAD_SECONDS)
    found |= {f"what {queue} holds": drain(channel, queue) for queue in queues}
    close(channel.connection)
    return found


def topic_rights(server: Server) -> Table:
    """Publishes and binds with keys that the topic permissions allow or deny."""
    on_channel(server, lambda it: it.queue_declare("inbox", durable=True))
    server.ask("POST bindings/shop/e/amq.topic/q/inbox", {"routing_key": "#"}, BOB)

    def publish(exchange: str, key: str, channel: Any) -> None:
        send(channel, exchange, key, key)

    actions: dict[str, Callable[[Any], object]] = {
        **{f"publish {key}": partial(publish, "amq.topic", key) for key in ("ann.a", "shop.a", "is.open.now", "bob.a")},
        **{f"publish to {exchange}": partial(publish, exchange, "bob.a") for exchange in ("amq.direct", "closed", "free")},
        "publish with a denied CC": lambda it: send(it, "amq.topic", "ann.b", "ann.b", CC=["bob.b"]),
        "publish with a denied BCC": lambda it: send(it, "amq.topic", "ann.c", "ann.c", BCC=["bob.c"]),
        "bind news.#": lambda it: it.queue_bind("inbox", "amq.topic", "news.#"),
        "unbind news.#": lambda it: it.queue_unbind("inbox", "amq.topic", "news.#"),
        "bind *": lambda it: it.queue_bind("inbox", "amq.topic", "*"),
        "unbind *": lambda it: it.queue_unbind("inbox", "amq.topic", "*"),
        "bind an exchange with *": lambda it: it.exchange_bind("amq.fanout", "amq.topic", "*")}
    found: Table = {name: on_channel(server, action) for name, action in actions.items()}

    message = {"properties": {}, "routing_key": "bob.d", "payload": "bob.d", "payload_encoding": "string"}
    found["publish through the API"] = server.ask("POST exchanges/shop/amq.topic/publish", message, ANN).status
    found["bind through the API"] = server.ask("POST bindings/shop/e/amq.topic/q/inbox", {"routing_key": "bob.*"}, ANN).status
    time.sleep(SPREAD_SECONDS)
    found["another user publishes"] = on_channel(server, partial(publish, "amq.topic", "bob.e"), BOB)

    channel = server.channel(ANN, "shop")
    found["what arrived"] = drain(channel, "inbox")
    close(channel.connection)
    return found


def enforced(server: Server, stage: str) -> Table:
    """What clients may do now."""
    found: Table = {}
    for probe in (vhost_limits, user_limits, operator_limits, topic_rights):
        time.sleep(SPREAD_SECONDS)
        found |= {f"{stage}, {name}": value for name, value in probe(server).items()}
    return found


def merged_policies(server: Server) -> Table:
    """How queues show their two policies."""
    catch_up(lambda: field(server.ask("GET queues/shop/strict").body, "operator_policy"))
    return answers(server, "merged", reads("policy operator_policy effective_policy_definition",
                                           *(f"queues/shop/{it}" for it in ("capped", "capped-loose", "capped-short", "strict"))))


def provisioned(server: Server) -> Table:
    """Sets everything, lifts it, and deletes its owners. Then restores it from the exported definitions."""
    found = answers(server, "descriptions", DESCRIPTIONS) | answers(server, "users", USERS) | answers(server, "limits", LIMITS)
    found |= answers(server, "operator policies", OPERATOR_POLICIES) | answers(server, "topic permissions", TOPIC_PERMISSIONS)
    found |= answers(server, "set", READING) | enforced(server, "set") | merged_policies(server)
    found |= {f"as a policymaker, {request}": server.ask(request, body, ANN).status for request, body in FORBIDDEN.items()}

    found |= answers(server, "exported", EXPORTED)
    definitions = server.api("GET definitions")
    found["exported parameters"] = sorted(definitions.get("parameters", []), key=lambda it: (it["vhost"], it["name"]))
    found["exported limits of bob"] = [it.get("limits") for it in definitions["users"] if it["name"] == "bob"]

    # Deleting an owner deletes its settings.
    found |= answers(server, "deleting", deletes("vhosts/shop", "vhosts/tight", "users/ann", "users/bob"))
    found |= answers(server, "deleted", reads("vhost user", "vhost-limits", "user-limits", "operator-policies", "topic-permissions"))

    found["importing"] = server.ask("POST definitions", definitions).status
    time.sleep(SPREAD_SECONDS)
    found |= answers(server, "imported", READING) | enforced(server, "imported")
    return found | answers(server, "lifting", LIFTING) | enforced(server, "lifted")


def provisioning(lab: Lab) -> None:
    """Everything that is accepted is shown, enforced and exported as on RabbitMQ."""
    # Walser answers every missing permission with 401, and has one name for all missing objects.
    differences: Table = {f"{stage}, publish through the API": 401 for stage in ("set", "imported")}
    differences["limits 9, PUT vhost-limits/none/max-queues: error"] = "Object Not Found"
    side_by_side(lab, provisioned, is_secured=True, differences=differences)


def lasting_settings(lab: Lab) -> None:
    """The settings are still shown and enforced after each node was killed."""
    server = lab.open(is_secured=True)
    answers(server, "setting", DESCRIPTIONS + USERS + LIMITS + OPERATOR_POLICIES + TOPIC_PERMISSIONS)
    server.api("GET operator-policies/shop/cap")
    before = answers(server, "settings", READING) | enforced(server, "settings")

    # `Lab.restart` asks the nodes for their state without TLS, so it cannot be used here.
    for node in lab.nodes:
        node.kill()
        node.start()
        until("the ports", lambda: all(map(brokers.listening, lab.all_ports)))
    until("all nodes", lambda: all(it["running"] for it in server.api("GET nodes")))
    compare(answers(server, "settings", READING) | enforced(server, "settings"), before)


def fixture_answers(server: Server) -> Table:
    """Does what a test fixture does: a new virtual host, a permission for `guest`, some messages, and the deletion."""
    found = answers(server, "setting up", [
        ("PUT vhosts/trial", None, ""), ("PUT permissions/trial/guest", EVERYTHING, "error"),
        ("GET permissions/trial/guest", None, PERMISSION), ("GET vhosts/trial/permissions", None, PERMISSION),
        ("PUT permissions/none/guest", EVERYTHING, ""), ("PUT vhost-limits/trial/max-queues", {"value": 1}, "")])
    time.sleep(SPREAD_SECONDS)

    for queue in "ab":
        found[f"declaring {queue}"] = server.attempt(methodcaller("queue_declare", queue, durable=True), vhost="trial")
    return found | answers(server, "tearing down", deletes("permissions/trial/guest", "vhosts/trial"))


def guest_permissions(lab: Lab) -> None:
    """A Walser without security takes the permissions that test fixtures give to `guest`."""
    # RabbitMQ has given `guest` a permission with the virtual host already.
    side_by_side(lab, fixture_answers, differences={"setting up 2, PUT permissions/trial/guest": (201, "")})
