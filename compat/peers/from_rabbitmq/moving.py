"""Moves an installation from a real RabbitMQ to Walser and back. The same programs run against all three."""

import time
from typing import Any

from harness.lab import expect
from peers.from_rabbitmq.servers import Lab, Server, compare, depth, drain, send, take

# A user's tags and its patterns for configure, write and read. All permissions are in the virtual host `shop`.
USERS = {
    "owner": ("administrator", ".*", ".*", ".*"),
    "packer": ("", r"^orders\.", r"^(orders.*|amq\.default)$", r"^orders\."),
    "auditor": ("monitoring", "", "", "dead"),
    "planner": ("policymaker", "^$", "^$", "^(?!orders).*"),
    "sensor": ("management", "", r"^amq\.topic$", ""),
}
POLICIES: dict[str, tuple[str, str, int, dict[str, object]]] = {
    "shop/dead": (r"^(?!dead$|rest$|amq\.).*", "queues", 0, {"dead-letter-exchange": "dead", "delivery-limit": 2}),
    "shop/rest": ("^orders$", "exchanges", 0, {"alternate-exchange": "rest"}),
    "shop/brief": (r"\.brief$", "quorum_queues", 5, {"message-ttl": 200, "dead-letter-exchange": "dead", "dead-letter-routing-key": "late"}),
    "plain/short": ("^short", "classic_queues", 1, {"max-length": 2}),
    "plain/full": ("full$", "all", 2, {"max-length": 3, "overflow": "reject-publish"}),
    "plain/unused": (".*", "quorum_queues", 9, {"max-length": 1}),
}
ACTIONS = {
    "declare its queue": lambda it: it.queue_declare("orders.new", durable=True),
    "declare another queue": lambda it: it.queue_declare("other", durable=True),
    "declare with an argument that the policy has": lambda it: it.queue_declare(
        "orders.new", durable=True, arguments={"x-dead-letter-exchange": "dead"}),
    "declare as classic": lambda it: it.queue_declare("orders.new", durable=True, arguments={"x-queue-type": "classic"}),
    "declare as quorum": lambda it: it.queue_declare("orders.new", durable=True, arguments={"x-queue-type": "quorum"}),
    "declare the older queue": lambda it: it.queue_declare("orders.old", durable=True, arguments={"x-queue-type": "classic"}),
    "declare a temporary queue": lambda it: it.queue_declare("", exclusive=True),
    "declare an exchange": lambda it: it.exchange_declare("orders.more", durable=True),
    "publish to orders": lambda it: send(it, "orders", "old", "x"),
    "publish to the default exchange": lambda it: send(it, "", "orders.old", "x"),
    "publish to dead": lambda it: send(it, "dead", "", "x"),
    "publish with a foreign key": lambda it: send(it, "amq.topic", "office.door", "x"),
    "publish with an allowed key": lambda it: send(it, "amq.topic", "plant.door", "x"),
    "get orders": lambda it: it.basic_get("orders.old", True),
    "get dead letters": lambda it: it.basic_get("dead", True),
    "consume": lambda it: it.basic_consume("rest", lambda *_: None),
    "bind": lambda it: it.queue_bind("orders.old", "orders", "old"),
    "purge": lambda it: it.queue_purge("dead"),
    "delete": lambda it: it.queue_delete("other"),
}
REQUESTS = ["GET overview", "GET queues/shop", "GET queues/plain", "GET policies/shop", "GET users", "GET nodes", "GET definitions"]


def login(user: str) -> tuple[str, str]:
    """The same on all brokers."""
    return user, f"{user}'s pässword"


def set_up(server: Server) -> None:
    """What the old installation has. One queue is older than the default type of its virtual host."""
    for vhost in ("shop", "plain"):
        server.api(f"PUT vhosts/{vhost}", {})
    server.channel(vhost="shop").queue_declare("orders.old", durable=True)
    server.api("PUT vhosts/shop", {"default_queue_type": "quorum"})
    for user, (tags, *patterns) in USERS.items():
        server.api(f"PUT users/{user}", {"password": login(user)[1], "tags": tags})
        server.api(f"PUT permissions/shop/{user}", dict(zip(("configure", "write", "read"), patterns, strict=True)))
    server.api("PUT permissions/plain/owner", {"configure": ".*", "write": ".*", "read": ".*"})
    server.api("PUT topic-permissions/shop/sensor", {"exchange": "amq.topic", "write": r"^plant\.", "read": ".*"})
    for path, (pattern, kind, priority, keys) in POLICIES.items():
        server.api(f"PUT policies/{path}", {"pattern": pattern, "apply-to": kind, "priority": priority, "definition": keys})
    shop, plain = server.channel(vhost="shop"), server.channel(vhost="plain")
    for exchange, kind in {"orders": "topic", "dead": "fanout", "rest": "fanout", "sorted": "headers", "spread": "x-consistent-hash"}.items():
        shop.exchange_declare(exchange, kind, durable=True)
    for queue, exchange, key in (("orders.new", "orders", "new.#"), ("orders.brief", "orders", "brief"), ("dead", "dead", ""),
                                 ("rest", "rest", ""), ("part.1", "spread", "1"), ("part.2", "spread", "2")):
        shop.queue_declare(queue, durable=True)
        shop.queue_bind(queue, exchange, key)
    shop.queue_bind("orders.old", "orders", "old")
    shop.exchange_bind("sorted", "orders", "sort")
    shop.queue_bind("orders.old", "sorted", "", {"x-match": "all", "size": 3, "kind": "box"})
    for queue in ("short", "short.full"):
        plain.queue_declare(queue, durable=True)


def dead_letter(channel: Any) -> tuple[object, ...]:
    """The next dead letter, with its history."""
    method, headers, text = take(channel, "dead")
    names = ("reason", "queue", "exchange", "routing-keys", "count")
    return text, method.routing_key, [[it[name] for name in names] for it in headers["x-death"]]


def messages(server: Server) -> dict[str, Any]:
    """Where the messages of the programs end."""
    packer, owner = server.channel(login("packer"), "shop"), server.channel(login("owner"), "shop")
    plain = server.channel(login("owner"), "plain")
    found: dict[str, Any] = {}
    packer.queue_declare("orders.new", durable=True)
    send(packer, "orders", "new.book", "rejected")
    packer.basic_reject(take(packer, "orders.new", auto_ack=False)[0].delivery_tag, requeue=False)
    found["a rejected message"] = dead_letter(owner)
    send(packer, "orders", "new.book", "poison")
    for _ in range(3):
        packer.basic_reject(take(packer, "orders.new", auto_ack=False)[0].delivery_tag)
    found["a message over the delivery limit"] = dead_letter(owner)
    send(packer, "orders", "brief", "expired")
    found["an expired message"] = dead_letter(owner)
    send(packer, "orders", "unknown", "stray")
    for size in (2, 3):
        send(packer, "orders", "sort", f"size {size}", size=size, kind="box")
    found["the alternate exchange"], found["the headers exchange"] = drain(owner, "rest"), drain(owner, "orders.old")
    for key in [*range(40)] * 2:
        send(owner, "spread", str(key), str(key))
    one, two = drain(owner, "part.1"), drain(owner, "part.2")
    found["the hash"] = (len(one + two), bool(one and two), set(one) & set(two))
    for queue in ("short", "short.full"):
        plain.queue_declare(queue, durable=True)
        found[f"the limit of {queue}"] = ([send(plain, "", queue, it) for it in "abcde"], depth(plain, queue), drain(plain, queue))
    return found


def outcomes(server: Server) -> dict[str, Any]:
    """What all programs see, refusals included."""
    found = messages(server)
    for user in USERS:
        found |= {f"{user}: {name}": server.attempt(action, login(user), "shop") for name, action in ACTIONS.items()}
        found |= {f"{user}: {request}": server.ask(request, login=login(user)).status for request in REQUESTS}
        found[f"{user}: another virtual host"] = server.attempt(lambda _: None, login(user), "plain")
        found[f"{user}: tags"] = server.ask("GET whoami", login=login(user)).body.get("tags")
    found["a wrong password"] = server.attempt(lambda _: None, ("packer", "wrong"), "shop")
    return found


def moving(lab: Lab) -> None:
    """Programs and passwords stay as they are."""
    old = lab.rabbitmq()
    set_up(old)
    file = lab.save(old.api("GET definitions"))
    wanted = outcomes(old)
    kinds = {"ok", "403", "406", "login 403", "login 530", "200", "401"}
    expect("kinds of outcomes that RabbitMQ lacks", kinds - set(map(str, wanted.values())), set())
    walser = lab.open(is_secured=True)
    imported = lab.walser("amqp", "import", file)
    expect("what the import refuses", imported["refused"], [])
    exported = lab.walser("amqp", "export")
    time.sleep(1)
    found = outcomes(walser)
    back = lab.rabbitmq("rabbitmq-again")
    back.api("POST definitions", exported)
    compare(found | {f"back at RabbitMQ, {name}": it for name, it in outcomes(back).items()},
            wanted | {f"back at RabbitMQ, {name}": it for name, it in wanted.items()})
