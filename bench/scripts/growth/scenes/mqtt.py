"""Scenes of MQTT: sessions, devices that return, retained messages and subscriptions."""

import itertools
import math
from collections.abc import Callable, Iterable
from contextlib import closing

from growth import devices
from growth.devices import Connection, Fleet
from growth.node import Node
from growth.rows import LINEAR, Row, Scene, all_pages, builds, command, command_listing, get, one, overview, page
from harness.lab import until

MESSAGES_PER_DEVICE = 10
PUBLISHES = 5000
PAYLOAD = bytes(devices.PAYLOAD_BYTES)
FILTERS_PER_CONNECTION = 10


def fleet(node: Node, size: int) -> Fleet:
    """The devices of a scene."""
    return Fleet(size, [node.ports["mqtt"]])


def client(node: Node) -> Connection:
    """A connection with a clean session."""
    connection = Connection(node.ports["mqtt"], devices.connect(""))
    connection.wait_for(devices.CONNACK)
    return connection


def publish_unmatched(node: Node, _size: int = 0) -> int:
    """Publishes messages that no subscription matches."""
    with closing(client(node)) as connection:
        devices.publish(connection, [("other/topic", PAYLOAD)] * PUBLISHES)
    return PUBLISHES


def send(node: Node, size: int) -> int:
    """To devices that are offline."""
    fleet(node, size).send(range(MESSAGES_PER_DEVICE))
    return size * MESSAGES_PER_DEVICE


def collect(node: Node, size: int) -> int:
    """The devices return in waves."""
    fleet(node, size).collect(range(MESSAGES_PER_DEVICE))
    return size * MESSAGES_PER_DEVICE


def register_and_send(node: Node, size: int) -> None:
    """Leaves each session with waiting messages."""
    fleet(node, size).register()
    send(node, size)


def retain(node: Node, size: int) -> None:
    """One message for each device. The node copies them after it has acknowledged them."""
    with closing(client(node)) as connection:
        devices.publish(connection, ((devices.topic_of(it), PAYLOAD) for it in range(size)), devices.RETAINED)
    until("the retained messages", lambda: node.lab.metric("walser_mqtt_retained") >= size)


def find_retained(node: Node, topic_filter: str) -> None:
    """Subscribes, and waits for the one message that matches."""
    with closing(client(node)) as connection:
        connection.socket.sendall(devices.subscribe(topic_filter))
        connection.wait_for(devices.PUBLISH)


def hold_clients(node: Node, requests: Iterable[bytes], reply: int) -> None:
    """Opens a connection for each request, which stays open. A wave of them waits for the same syncs of the disk."""
    for wave in itertools.batched(requests, devices.WAVE):
        connections = [Connection(node.ports["mqtt"], devices.connect("") + it) for it in wave]
        for connection in connections:
            node.cleanup.callback(connection.close)
            connection.wait_for(reply)


def subscribe_all(node: Node, count: int, filter_of: Callable[[int], str]) -> None:
    """Holds so many subscriptions, several on each connection."""
    filters = itertools.batched(map(filter_of, range(count)), FILTERS_PER_CONNECTION)
    hold_clients(node, (devices.subscribe(*it) for it in filters), devices.SUBACK)


def shared_filter(number: int) -> str:
    """Of a group of its own."""
    return f"$share/group-{number}/{devices.topic_of(number)}"


FIRST = devices.name_of(0)
PUBLISH = Row("MQTT", "publish what nobody has subscribed to", "message", publish_unmatched)

SCENES = [
    # A page asks each of the eight shards for a whole page. At the usual size, they have that many.
    Scene("MQTT sessions", 5000, builds("MQTT", "subscribe and leave", "session", lambda node, size: fleet(node, size).register()), [
        PUBLISH, get(f"mqtt/sessions/{FIRST}"), all_pages("mqtt/sessions"), get("/metrics"),
        page("MQTT", "mqtt", "mqtt/sessions?limit=50"), overview(),
        command_listing("mqtt clients --max 1000000"), command(f"mqtt describe {FIRST}"), command("backlog", LINEAR),
    ], publish_unmatched),
    Scene("returning devices", 1000, builds("MQTT", "subscribe, leave, and be sent 10 messages", "device", register_and_send), [
        Row("MQTT", "return and receive", "message", collect, ratio_max=1.5, runs_once=True),
    ], publish_unmatched, factor=100),
    Scene("retained messages", 10_000, builds("MQTT", "publish", "message", retain), [
        one("MQTT", "subscribe to one topic", lambda node: find_retained(node, devices.topic_of(0))),
        one("MQTT", "subscribe with `+`", lambda node: find_retained(node, f"+/{FIRST}/+")),
        page("retained messages", "mqtt/names?prefix=device/", "mqtt/retained?filter=%23"),
        command_listing("mqtt retained --max 1000000"), command("mqtt tree"),
    ], publish_unmatched),
    Scene("MQTT subscriptions", 2000, builds("MQTT", "subscribe", "subscription",
                                             lambda node, size: subscribe_all(node, size, devices.topic_of)), [PUBLISH], publish_unmatched),
    # The first shared subscription pays for the internal topics, so this `build` has no ratio that means anything.
    Scene("shared subscriptions", 1, builds("MQTT", "subscribe", "subscription",
                                            lambda node, size: subscribe_all(node, size, shared_filter), math.inf), [
        PUBLISH._replace(ratio_max=1.2),
    ], publish_unmatched, factor=2000),
]
