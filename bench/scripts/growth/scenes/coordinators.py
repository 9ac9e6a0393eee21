"""Scenes of Kafka's transactions and share groups, and of the dead letters that those write."""

import json
import struct

from confluent_kafka import AcknowledgeType, Producer, ShareConsumer

from faults.bounds.frames import sized
from growth import kafka
from growth.node import PATIENCE_SECONDS, Node
from growth.rows import LINEAR, Row, Scene, all_pages, builds, command, command_listing, each, get, listing, one, overview, page
from growth.scenes.logs import PRODUCE, TOPIC, create_topic, store
from harness.lab import expect, until

GROUP, DEAD_LETTERS = "workers", "dlq.jobs"


def transact(node: Node, count: int) -> int:
    """A new producer commits transactions of one record."""
    producer = Producer({"bootstrap.servers": node.lab.brokers.bootstrap, "transactional.id": "live", "linger.ms": 0, "log_level": 0})
    producer.init_transactions(PATIENCE_SECONDS)
    producer.list_topics(TOPIC, PATIENCE_SECONDS)
    for _ in range(count):
        producer.begin_transaction()
        producer.produce(TOPIC, b"record")
        producer.commit_transaction(PATIENCE_SECONDS)
    return count


def prepare_transactions(node: Node) -> None:
    """The first transaction creates the topic of the coordinators."""
    create_topic(node)
    transact(node, 1)


def add_transactional_ids(node: Node, size: int) -> None:
    """Each gets a producer id."""
    bodies = [sized(f"id-{it}", 2) + struct.pack(">i", 60_000) for it in range(size)]
    kafka.ask_in_parallel(node, kafka.INIT_PRODUCER_ID, 1, bodies)


def list_transactions(node: Node, size: int) -> int:
    """Without a filter."""
    with kafka.connect(node) as connection:
        expect("the listed ids", connection.ask(kafka.LIST_TRANSACTIONS, 0, b"\0\1\1\0").count(b"id-"), size)
    return size


def settle(node: Node, count: int, outcome: AcknowledgeType) -> None:
    """A new member of the share group takes so many records."""
    consumer = ShareConsumer({"bootstrap.servers": node.lab.brokers.bootstrap, "group.id": GROUP, "share.acknowledgement.mode": "explicit",
                              "log_level": 0})
    consumer.subscribe([TOPIC])

    def is_done() -> bool:
        nonlocal count
        while count > 0 and (records := consumer.poll(1)):
            for record in records:
                consumer.acknowledge(record, outcome)
            consumer.commit_sync()
            count -= len(records)
        return count <= 0

    until("the records of the share group", is_done, PATIENCE_SECONDS)
    consumer.close()


def prepare_share_group(node: Node) -> None:
    """Its first record creates the topics of the coordinators."""
    create_topic(node)
    node.command(f"topic create {DEAD_LETTERS} --partitions 1 --config errors.deadletterqueue.group.enable=true")
    node.command(f"config set --group {GROUP} share.auto.offset.reset=earliest errors.deadletterqueue.topic.name={DEAD_LETTERS}")
    store(node, 1)
    settle(node, 1, AcknowledgeType.ACCEPT)


def work_off(node: Node, size: int) -> int:
    """Accepts all records."""
    settle(node, size, AcknowledgeType.ACCEPT)
    return size


def reject_new_records(node: Node, size: int) -> None:
    """Returns once each has its dead letter."""
    store(node, size)
    settle(node, size, AcknowledgeType.REJECT)
    until("the dead letters", lambda: json.loads(node.web(f"GET topics/{DEAD_LETTERS}"))["open_letters"] == size, PATIENCE_SECONDS)


TRANSACTION = Row("Kafka", "a transaction", "transaction", lambda node, _: transact(node, 20))

SCENES = [
    Scene("transactional ids", 1000, builds("Kafka", "InitProducerId", "id", add_transactional_ids), [
        TRANSACTION, Row("Kafka", "ListTransactions", "entry", list_transactions), get("/metrics", LINEAR), overview(),
    ], prepare_transactions),
    Scene("committed transactions", 300, builds("Kafka", "commit", "transaction", transact), [
        TRANSACTION, command_listing(f"topic consume {TOPIC} --from start"), page("newest records", f"topics/{TOPIC}/records?limit=50"),
    ], prepare_transactions),
    Scene("share groups", 200, builds("Kafka", "AlterShareGroupOffsets", "group",
                                      lambda node, size: kafka.start_share_groups(node, (f"group-{it}" for it in range(size)), TOPIC)), [
        PRODUCE, get("groups/group-0/queues"), all_pages("groups"), listing("/metrics"), overview(), command_listing("group lag"),
    ], prepare_share_group),
    Scene("records that wait for a share group", 5000, builds("HTTP", "produce", "record", store), [
        get(f"groups/{GROUP}/queues"), command("backlog"), Row("Kafka", "ShareFetch and accept", "record", work_off, runs_once=True),
    ], prepare_share_group),
    Scene("dead letters", 2000, builds("Kafka", "produce and reject", "record", reject_new_records), [
        page("dead letters", "dead-letters?limit=50", f"dead-letters/{DEAD_LETTERS}/letters?limit=50"),
        listing(f"dead-letters/{DEAD_LETTERS}"), overview(), one("HTTP", "`GET /metrics`", lambda node: node.web("GET /metrics")),
        command_listing("dlq list"), command_listing(f"dlq show {DEAD_LETTERS}"),
        each("CLI", "`dlq redrive`", lambda node: node.command(f"dlq redrive {DEAD_LETTERS}"))._replace(runs_once=True),
    ], prepare_share_group),
]
