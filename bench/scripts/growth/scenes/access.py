"""Scenes of who may do what, and of who is there: ACLs, users, quotas and connections."""

from collections.abc import Iterator

from faults.contract import logins
from growth import devices, kafka
from growth.node import Node
from growth.rows import LINEAR, Scene, all_pages, builds, command, command_listing, each, get, listing, one, overview, page
from growth.scenes import mqtt
from harness import brokers

ANY_ACL = b"\1" + kafka.NULL_STRING + b"\1" + kafka.NULL_STRING * 2 + b"\1\1"


def with_logins(address: str) -> dict[str, str]:
    """A second listener turns ACLs on. The load keeps the first, so that no login counts as the cost of a request."""
    return {"listeners": f"PLAINTEXT://{address},SASL_PLAINTEXT://127.0.0.1:{brokers.free_port()}", "admin.password": logins.PASSWORD,
            "inter.broker.listener.name": "PLAINTEXT", "super.users": "User:admin;User:ANONYMOUS"}


def users(count: int) -> Iterator[str]:
    """Their names."""
    return (f"user-{it}" for it in range(count))


def add_acl(node: Node) -> None:
    """For a new user and a new topic."""
    name = node.new_name()
    node.web("POST acls", {"principal": f"User:{name}", "host": "*", "permission": "allow", "action": "read", "resource_type": "topic",
                           "name": name, "pattern": "literal"})


SCENES = [
    Scene("ACLs", 1000, builds("Kafka", "CreateAcls", "ACL", lambda node, size: kafka.allow_reading(node, users(size))), [
        each("Kafka", "DescribeAcls", lambda node: kafka.ask(node, kafka.DESCRIBE_ACLS, 1, [ANY_ACL])),
        listing("acls"), get("acls/test?principal=User:user-0&action=read&resource_type=topic&name=user-0"),
        page("health", "health"), command_listing("acl list"), command("acl test user-0 read user-0"),
        one("Kafka", "one more ACL", lambda node: kafka.allow_reading(node, [node.new_name()]), ratio_max=2),
        one("HTTP", "one more ACL", add_acl, ratio_max=2),
        one("CLI", "one more ACL", lambda node: node.command(f"acl allow {node.new_name()} --read --topic orders"), ratio_max=2),
    ], factor=40, settings_of=with_logins),
    Scene("users", 2000, builds("Kafka", "AlterUserScramCredentials", "user", lambda node, size: kafka.create_users(node, users(size))), [
        listing("users"), get("users/user-0/remains"), page("health", "health"), command_listing("user list"),
        one("Kafka", "one more user", lambda node: kafka.create_users(node, [node.new_name()])),
        one("HTTP", "one more user", lambda node: node.web(f"PUT users/{node.new_name()}", {"password": "a password for tests"})),
        one("CLI", "one more user", lambda node: node.command(f"user create {node.new_name()}")),
    ]),
    Scene("quotas", 2000, builds("Kafka", "AlterClientQuotas", "quota", lambda node, size: kafka.set_quotas(node, users(size))), [
        listing("quotas"), command_listing("quota list"),
        one("Kafka", "one more quota", lambda node: kafka.set_quotas(node, [node.new_name()])),
    ]),
    Scene("connections", 1000, builds("MQTT", "connect", "connection", lambda node, size: mqtt.hold_clients(node, [b""] * size, devices.CONNACK)), [
        all_pages("connections"), page("connections", "connections?limit=50", ratio_max=LINEAR), overview(), get("/metrics", LINEAR),
        command_listing("connection list --max 100000"),
    ], mqtt.publish_unmatched),
]
