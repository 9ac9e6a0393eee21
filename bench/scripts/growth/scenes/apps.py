"""Scenes of the applications: the schema registry and notifications."""

import json

from growth.node import Node, Request
from growth.rows import Scene, all_pages, builds, command, command_listing, get, listing, one, overview

APP = "notify/apps/school"
TEMPLATE = {"title": "Your course begins", "kind": "long_term", "category": "education", "fields": [{"name": "thing1", "label": "Course"}]}


def registration(subject: str) -> Request:
    """Of an Avro schema that no other subject has."""
    schema = {"type": "record", "name": "Order", "fields": [{"name": subject.replace("-", "_"), "type": "long"}]}
    return Request(f"POST registry/subjects/{subject}/versions", {"schema": json.dumps(schema)})


def consent(user: str) -> Request:
    """To the template."""
    return Request(f"POST {APP}/users/{user}/consents", {"accept": ["reminder"]})


def notification(user: str) -> Request:
    """That is due in an hour."""
    return Request(f"POST {APP}/messages", {"user": user, "template": "reminder", "data": {"thing1": "Algebra"}, "delay_ms": 3_600_000})


def notify_users(node: Node, size: int) -> None:
    """Each consents, and has a notification that waits."""
    for request_of in (consent, notification):
        node.web_all(request_of(f"user-{it}") for it in range(size))


def notify_new_user(node: Node) -> None:
    """One more."""
    user = node.new_name()
    node.web(*consent(user))
    node.web(*notification(user))


def prepare_app(node: Node) -> None:
    """The first user loads the state."""
    node.web(f"PUT {APP}/templates/reminder", TEMPLATE)
    notify_new_user(node)


SCENES = [
    Scene("schemas", 300, builds("HTTP", "register", "subject",
                                 lambda node, size: node.web_all(registration(f"subject-{it}") for it in range(size))), [
        get("registry/subjects/subject-0/versions/latest"), get("registry/schemas/ids/1/versions"), listing("registry/subjects"),
        command_listing("schema list"), command("schema show subject-0"),
        one("HTTP", "one more subject", lambda node: node.web(*registration(node.new_name()))),
    ], lambda node: node.web(*registration("first"))),
    Scene("recipients of notifications", 1000, builds("HTTP", "consent, and send a notification", "user", notify_users), [
        get(f"{APP}/users/user-0"), get("notify/apps"), all_pages(f"{APP}/users"), all_pages(f"{APP}/messages"), overview(),
        command_listing("notify messages school --max 1000000"), one("HTTP", "one more user and notification", notify_new_user),
    ], prepare_app),
]
