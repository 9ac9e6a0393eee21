"""Sends the same management requests to a real RabbitMQ and to Walser, and compares what tools read in the answers."""

import time
from typing import Any
from urllib.parse import quote

from harness.lab import until
from peers.from_rabbitmq.servers import Lab, Server, close, compare, send, take

# The fields that tools read, with dots between the levels. Of a field that ends in `?`, only the type counts.
COUNTS = "name messages messages_ready messages_unacknowledged consumers"
KEDA = f"{COUNTS} message_stats.publish_details.rate? message_stats.deliver_get_details.rate?"
NSERVICEBUS = "type arguments delivery_limit policy effective_policy_definition"
QUEUE = "name vhost durable auto_delete exclusive arguments type node?"
EXCHANGE = "name vhost type durable auto_delete internal arguments"
BINDING = "source vhost destination destination_type routing_key arguments"
POLICY = "vhost name pattern apply-to priority definition"
PERMISSION = "user vhost configure write read"
PAGE = "total_count filtered_count item_count page page_size page_count items.name"
MESSAGE = "payload payload_bytes payload_encoding routing_key exchange redelivered message_count properties"
LIMIT = {"pattern": "^work$", "apply-to": "quorum_queues", "priority": 3, "definition": {"delivery-limit": 100_000}}
GET = {"count": 5, "ackmode": "ack_requeue_false", "encoding": "auto"}
TEXT = {"properties": {"delivery_mode": 2, "headers": {"a": 1}, "content_type": "text/plain", "message_id": "m"}, "routing_key": "mail",
        "payload": "héllo", "payload_encoding": "string"}

# A request, its body, and the fields to compare.
Step = tuple[str, object, str]
CREATING: list[Step] = [
    ("PUT vhosts/v", {}, ""), ("PUT vhosts/v", {}, ""), ("PUT vhosts/q", {"default_queue_type": "quorum"}, ""),
    ("GET vhosts/q", None, "name default_queue_type"), ("GET vhosts", None, "name"), ("GET vhosts/none", None, ""),
    ("PUT users/ann", {"password": "a long password", "tags": "policymaker"}, ""), ("GET users/ann", None, "name tags"),
    ("PUT users/ann", {"password": "a long password", "tags": ["monitoring"]}, ""), ("GET users/ann", None, "name tags"),
    ("PUT permissions/v/ann", {"configure": "", "write": ".*", "read": "^a"}, ""), ("GET permissions/v/ann", None, PERMISSION),
    ("PUT permissions/v/ann", {"configure": "b", "write": "", "read": ""}, ""), ("GET users/ann/permissions", None, PERMISSION),
    ("PUT permissions/v/ann", {"configure": "(", "write": "", "read": ""}, ""),
    ("PUT permissions/none/ann", {"configure": "", "write": "", "read": ""}, ""),
    ("PUT permissions/v/nobody", {"configure": "", "write": "", "read": ""}, ""),
    ("PUT queues/v/work", {"durable": True, "arguments": {"x-queue-type": "quorum"}}, ""),
    ("PUT queues/v/limited", {"durable": True, "arguments": {"x-queue-type": "quorum", "x-delivery-limit": 7}}, ""),
    ("PUT queues/v/mail", {"durable": True, "auto_delete": False, "arguments": {"x-max-length": 50}}, ""),
    ("PUT queues/v/mail", {"durable": True, "auto_delete": False, "arguments": {"x-max-length": 50}}, ""),
    ("PUT queues/v/mail", {"durable": True}, ""), ("PUT queues/v/a%2Fb%20c", {"durable": True}, ""),
    ("PUT queues/q/typed", {"durable": True}, ""), ("PUT queues/none/mail", {"durable": True}, ""),
    ("PUT exchanges/v/x", {"type": "topic", "durable": True}, ""), ("PUT exchanges/v/x", {"type": "topic", "durable": True}, ""),
    ("PUT exchanges/v/x", {"type": "fanout", "durable": True}, ""), ("PUT exchanges/v/y", {"type": "unknown"}, ""),
    ("PUT exchanges/v/h", {"type": "x-consistent-hash"}, ""), ("GET exchanges/v/h", None, EXCHANGE),
    ("GET exchanges/v/amq.default", None, EXCHANGE), ("GET exchanges/v/none", None, ""),
    ("POST bindings/v/e/x/q/mail", {"routing_key": "a.#"}, ""), ("POST bindings/v/e/x/q/mail", {"routing_key": "b c/d~"}, ""),
    ("POST bindings/v/e/x/q/mail", {}, ""), ("POST bindings/v/e/x/e/h", {"routing_key": "k"}, ""),
    ("POST bindings/v/e/x/q/none", {}, ""), ("POST bindings/v/e/h/q/mail", {"routing_key": "many"}, ""),
    ("GET bindings/v", None, f"{BINDING} properties_key"), ("GET bindings/v/e/x/q/mail", None, f"{BINDING} properties_key"),
    ("GET bindings/v/e/x/q/mail/a.%2523", None, BINDING), ("GET bindings/v/e/x/q/mail/~", None, BINDING),
    ("GET queues/v/mail/bindings", None, BINDING), ("GET exchanges/v/x/bindings/source", None, BINDING),
    ("PUT policies/v/nsb.work.delivery-limit", LIMIT, ""), ("PUT policies/v/nsb.work.delivery-limit", LIMIT, ""),
    ("PUT policies/v/bad", LIMIT | {"definition": {"max-length": "5"}}, ""), ("PUT policies/v/bad", LIMIT | {"definition": {}}, ""),
    ("PUT policies/v/bad", LIMIT | {"pattern": "("}, ""), ("PUT policies/v/bad", LIMIT | {"apply-to": "nothing"}, ""),
    ("PUT policies/none/p", LIMIT, ""), ("GET policies/v", None, POLICY), ("GET policies/v/nsb.work.delivery-limit", None, POLICY),
    ("POST exchanges/v/amq.default/publish", TEXT, "routed"), ("POST exchanges/v/x/publish", TEXT, "routed"),
    ("POST exchanges/v/x/publish", TEXT | {"routing_key": "a.b", "payload": "/wA=", "payload_encoding": "base64"}, "routed"),
    ("POST queues/v/mail/get", GET, MESSAGE), ("POST queues/v/mail/get", GET, MESSAGE),
]
READING: list[Step] = [
    ("GET overview", None, "rabbitmq_version? management_version? cluster_name? node? object_totals.queues queue_totals.messages"),
    ("GET queues/v/mail", None, f"{KEDA} {QUEUE}"), ("GET queues/v", None, COUNTS), ("GET queues", None, "name vhost"),
    ("GET queues/v/work", None, f"{COUNTS} {NSERVICEBUS}"), ("GET queues/v/limited", None, NSERVICEBUS),
    ("GET queues/q/typed", None, f"{QUEUE} {NSERVICEBUS}"), ("GET queues/v/a%2Fb%20c", None, f"{QUEUE} {NSERVICEBUS}"),
    ("GET queues/v/none", None, "error"), ("GET queues/none", None, ""),
    *((f"GET queues/v?{query}", None, PAGE) for query in (
        "page=1", "page=1&page_size=3", "page=2&page_size=3", "page=3&page_size=3", "page=0", "page=1&page_size=501", "page=x",
        "page=1&name=AI", "page=1&name=none", f"page=1&use_regex=true&pagination=false&name={quote('^(mail|work)$')}&page_size=100")),
    ("GET connections", None, "name? state client_properties.connection_name vhost peer_host"),
    ("GET consumers/v", None, "queue.name queue.vhost consumer_tag ack_required prefetch_count"),
    ("GET nodes", None, ""), ("GET whoami", None, "tags"), ("GET aliveness-test/v", None, "status"),
    ("GET health/checks/alarms", None, "status"), ("GET health/checks/virtual-hosts", None, "status"),
    ("GET definitions/v", None, "queues.name exchanges.name policies.name bindings.routing_key"),
]
DELETING: list[Step] = [(request, None, "") for request in (
    "DELETE queues/v/mail?if-empty=true", "DELETE queues/v/mail/contents", "DELETE exchanges/v/x?if-unused=true",
    *(f"{method} {path}" for path in ("bindings/v/e/x/q/mail/a.%2523", "policies/v/nsb.work.delivery-limit", "exchanges/v/x", "queues/v/mail",
                                      "permissions/v/ann", "users/ann", "vhosts/v") for method in ("DELETE", "GET", "DELETE")))]


def field(value: Any, path: str) -> Any:
    """A field of an object, or of each object in a list."""
    if isinstance(value, list):
        return [field(it, path) for it in value]
    name, _, rest = path.partition(".")
    found = value.get(name.rstrip("?")) if isinstance(value, dict) else None
    if rest:
        return field(found, rest)
    return type(found).__name__ if name.endswith("?") else found


def answers(server: Server, stage: str, steps: list[Step]) -> dict[str, Any]:
    """The status and the fields of each answer. The order of a list counts only on a page."""
    found: dict[str, Any] = {}
    for number, (request, body, fields) in enumerate(steps, 1):
        answer, name = server.ask(request, body), f"{stage} {number}, {request}"
        found[name] = (answer.status, answer.location if "bindings" in request else "")
        for path in fields.split():
            value = field(answer.body, path)
            found[f"{name}: {path}"] = sorted(value, key=repr) if isinstance(value, list) and "page=" not in request else value
    return found


def outcomes(server: Server) -> dict[str, Any]:
    """All answers. One consumer holds a message while the queues are read."""
    found = answers(server, "creating", CREATING)
    channel = server.channel(vhost="v")
    for queue in ("mail", "mail", "mail", "work"):
        send(channel, "", queue, "text")
    take(channel, "mail", auto_ack=False)
    channel.basic_qos(prefetch_count=4)
    channel.basic_consume("work", lambda *_: None, consumer_tag="worker")
    # RabbitMQ's figures follow late, those of quorum queues every five seconds.
    until("the figures", lambda: all(server.api(f"GET queues/v/{it}").get("messages_unacknowledged") for it in ("mail", "work")))
    time.sleep(6)
    found |= answers(server, "reading", READING)
    found["stream_queue"] = [it["state"] for it in server.api("GET feature-flags") if it["name"] == "stream_queue"]
    found["closing"] = [server.ask(f"DELETE connections/{quote(it['name'], safe='')}").status for it in server.api("GET connections")]
    until("the end of the connection", lambda: not server.api("GET connections"))
    close(channel.connection)
    return found | answers(server, "deleting", DELETING)


def api(lab: Lab) -> None:
    """KEDA, NServiceBus, Flower and Terraform find what they read."""
    wanted = outcomes(lab.rabbitmq())
    compare(outcomes(lab.open(is_secured=True)), wanted)
