"""The clients that these checks share."""

import json
from contextlib import ExitStack, closing
from typing import Any
from urllib.request import Request, urlopen

import confluent_kafka as kafka
import pika

from harness.lab import Lab, expect, until

HOST = "127.0.0.1"
WAIT_SECONDS = 20


def channel_of(lab: Lab, cleanup: ExitStack, node: int = 0) -> Any:
    """A channel of pika on a new connection."""
    return cleanup.enter_context(pika.BlockingConnection(pika.ConnectionParameters(HOST, lab.ports["amqp"][node]))).channel()


def get(channel: Any, queue: str) -> Any:
    """The method, the properties and the body of the next message, as soon as there is one."""
    return until(f"a message in {queue}", lambda: (it := channel.basic_get(queue))[0] and it, WAIT_SECONDS)


def produce(lab: Lab, topic: str, values: list[bytes], headers: Any = None) -> None:
    """Writes records with librdkafka."""
    producer = kafka.Producer({"bootstrap.servers": lab.brokers.bootstrap})
    errors = []
    for value in values:
        producer.produce(topic, value, headers=headers, on_delivery=lambda error, _: errors.append(error))
    producer.flush(WAIT_SECONDS)
    expect("the errors of the deliveries", errors, [None] * len(values))


def transact(lab: Lab, topic: str, commits: int, aborts: int) -> None:
    """Runs transactions with one record each. The last one commits."""
    producer = kafka.Producer({"bootstrap.servers": lab.brokers.bootstrap, "transactional.id": topic, "log_level": 0})
    producer.init_transactions(WAIT_SECONDS)
    for number, end in enumerate([producer.abort_transaction] * aborts + [producer.commit_transaction] * commits):
        producer.begin_transaction()
        producer.produce(topic, b"x", key=str(number))
        producer.flush(WAIT_SECONDS)
        end(WAIT_SECONDS)


def records_until(lab: Lab, topic: str, last: bytes, more: Any = None) -> list[Any]:
    """Reads a topic up to a value, as a consumer with Java's default isolation does."""
    settings = {"bootstrap.servers": lab.brokers.bootstrap, "group.id": f"{topic}-reader", "isolation.level": "read_uncommitted",
                "enable.auto.commit": False, "auto.offset.reset": "earliest"} | (more or {})
    records: list[Any] = []

    def has_last() -> bool:
        records.extend(consumer.consume(100, 0.1))
        return bool(records) and records[-1].value() == last

    with closing(kafka.Consumer(settings)) as consumer:
        consumer.assign([kafka.TopicPartition(topic, 0, 0)])
        until(f"the last record of {topic}", has_last, WAIT_SECONDS)
    return records


def api(lab: Lab, path: str, body: Any = None) -> Any:
    """The answer of the HTTP API. A body makes the request a POST."""
    data = None if body is None else json.dumps(body).encode()
    return json.load(urlopen(Request(f"http://{lab.http[-1]}/api/v1/{path}", data, {"Content-Type": "application/json"}), timeout=WAIT_SECONDS))
