"""Scenes of the logs themselves: topics, partitions, records and consumer groups."""

import shutil

from faults.bounds import frames
from growth import kafka
from growth.node import Node, read_until
from growth.rows import LINEAR, Row, Scene, all_pages, builds, command, command_listing, each, get, listing, one, overview, page

TOPIC = "topic-0"
# No protocol has this text in its frames, so a reader counts messages by it.
MARKER = "~job~"
VALUE = MARKER.ljust(100, "x")
RECORDS_PER_REQUEST = 100


def create_topic(node: Node) -> None:
    """With one partition."""
    node.web("POST topics", {"name": TOPIC, "partitions": 1})


def store(node: Node, count: int, topic: str = TOPIC, headers: dict[str, str] | None = None) -> None:
    """Stores records of 100 bytes, each with a key of its own."""
    fields = {"value": VALUE, "headers": [{"name": name, "value": value} for name, value in (headers or {}).items()]}
    for first in range(0, count, RECORDS_PER_REQUEST):
        numbers = range(first, min(first + RECORDS_PER_REQUEST, count))
        node.web(f"POST topics/{topic}/records", {"records": [{"key": f"key-{it}"} | fields for it in numbers]})


def produce(node: Node, _size: int) -> int:
    """Sends requests with one record each."""
    with kafka.connect(node) as connection:
        return len([connection.produce(TOPIC, 0, [b"record"]) for _ in range(20)])


def fetch(node: Node, size: int) -> int:
    """Fetches a megabyte from the middle of the log."""
    with node.connect("kafka") as connection:
        connection.sendall(frames.kafka_fetch(TOPIC, size // 2))
        length = int.from_bytes(connection.recv(4))
        while length:
            length -= len(connection.recv(length))
    return 1


def follow(node: Node, size: int) -> None:
    """Opens a stream, and reads its first record."""
    with node.connect("http") as connection:
        connection.sendall(f"GET /api/v1/topics/{TOPIC}/follow?from={size - 1} HTTP/1.1\r\nhost: localhost\r\n\r\n".encode())
        read_until(connection, MARKER.encode())


def export(node: Node) -> None:
    """Writes the topic to Parquet files."""
    node.command(f"export {TOPIC} --to {node.work / 'export'}")
    shutil.rmtree(node.work / "export")


def prepare_groups(node: Node) -> None:
    """The first request for a group creates the topic of the offsets."""
    create_topic(node)
    store(node, 10)
    node.web("POST groups/first/reset", {"to": "start", "topic": TOPIC})


def prepare_delays(node: Node) -> None:
    """The topic takes delayed records."""
    node.web("POST topics", {"name": TOPIC, "partitions": 1, "settings": {"delivery.delay": "true"}})


PRODUCE = Row("Kafka", "Produce", "request", produce)
IN_AN_HOUR = {"walser-deliver-after": "3600000"}

SCENES = [
    Scene("topics", 1000, builds("Kafka", "CreateTopics", "topic",
                                 lambda node, size: kafka.create_topics(node, (f"topic-{it}" for it in range(size)), 2)), [
        PRODUCE,
        one("Kafka", "Metadata of one topic", lambda node: kafka.ask(node, kafka.METADATA, 1, [kafka.array([frames.sized(TOPIC, 2)])])),
        each("Kafka", "Metadata of all topics", lambda node: kafka.ask(node, kafka.METADATA, 1, [kafka.NULL_ARRAY])),
        one("HTTP", "produce a record", lambda node: store(node, 1)),
        get(f"topics/{TOPIC}"), all_pages("topics"), listing("/metrics"),
        overview(), page("topics", "topics?limit=50", ratio_max=LINEAR), page("nodes", "nodes", "balance", "elections", ratio_max=LINEAR),
        page("dead letters", "dead-letters?limit=50", ratio_max=LINEAR),
        command_listing("topic list"), command(f"topic describe {TOPIC}"), command("cluster status", LINEAR), command("dlq list", LINEAR),
        one("HTTP", "create one more topic", lambda node: node.web("POST topics", {"name": node.new_name(), "partitions": 1})),
    ]),
    Scene("partitions of a topic", 1000, builds("Kafka", "CreateTopics", "partition",
                                                lambda node, size: kafka.create_topics(node, [TOPIC], size)), [
        PRODUCE, one("HTTP", "produce a record", lambda node: store(node, 1)), all_pages(f"topics/{TOPIC}/partitions"),
        page("topic", f"topics/{TOPIC}", f"topics/{TOPIC}/partitions?limit=50", ratio_max=LINEAR),
        command_listing(f"topic describe {TOPIC}"),
    ]),
    Scene("records", 20_000, builds("HTTP", "produce", "record", store), [
        Row("Kafka", "Fetch of 1 MiB", "request", fetch), get(f"topics/{TOPIC}/partitions/0/records/7"),
        page("newest records", f"topics/{TOPIC}/records?limit=50"), Row("HTTP", "follow from the last record", "request", follow),
        command_listing(f"topic consume {TOPIC} --from start"), command_listing(f"message find {TOPIC} --key key-7"),
        each("CLI", "`export`", export), PRODUCE,
    ], create_topic),
    Scene("delayed records", 10_000, builds("HTTP", "produce", "record", lambda node, size: store(node, size, headers=IN_AN_HOUR)), [
        PRODUCE, overview(), command("backlog"),
    ], prepare_delays),
    Scene("consumer groups", 500, builds("Kafka", "OffsetCommit", "group",
                                         lambda node, size: kafka.commit(node, (f"group-{it}" for it in range(size)), TOPIC)), [
        each("Kafka", "ListGroups", lambda node: kafka.ask(node, kafka.LIST_GROUPS, 0, [b""])), PRODUCE,
        get("groups/group-0"), all_pages("groups"), all_pages("backlogs"), listing("/metrics"),
        overview(), page("groups", "groups?sort=-lag&limit=50", ratio_max=LINEAR),
        command_listing("group list"), command_listing("group lag"), command_listing("backlog --max 100000"), command("group describe group-0"),
    ], prepare_groups),
]
