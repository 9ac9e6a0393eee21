"""Writers whose message reaches the queue of a pair later: after a delay, or as a dead letter."""

from collections.abc import Callable
from contextlib import closing

import confluent_kafka as kafka
import pika

from clients.pairs.protocols import HOST, WAIT_SECONDS, Message, write_amqp, write_kafka
from harness.lab import Lab, until

# The topic of any queue may take dead letters, and a share consumer gets its partitions quickly.
SETTINGS = {"errors.deadletterqueue.topic.name.prefix": "", "group.share.min.heartbeat.interval.ms": "500",
            "group.share.heartbeat.interval.ms": "500"}


def delay(lab: Lab, port: int, name: str, message: Message) -> None:
    """The broker holds a Kafka record back."""
    lab.walser("config", "set", f"--topic={name}", "delivery.delay=true")
    write_kafka(port, name, message._replace(own=message.own | {"walser-deliver-after": "500"}))


def reject_in_queue(lab: Lab, port: int, name: str, message: Message) -> None:
    """An AMQP consumer rejects the message in another queue."""
    source = f"{name}-source"
    with pika.BlockingConnection(pika.ConnectionParameters(HOST, port)) as connection:
        channel = connection.channel()
        channel.queue_declare(source, durable=True, arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": name})
        write_amqp(port, source, message)
        channel.basic_reject(until("the message", lambda: channel.basic_get(source)[0], WAIT_SECONDS).delivery_tag, requeue=False)


def reject_in_share_group(lab: Lab, port: int, name: str, message: Message) -> None:
    """A Kafka share consumer rejects the record in another topic."""
    source = f"{name}-source"
    lab.walser("config", "set", f"--topic={name}", "errors.deadletterqueue.group.enable=true")
    lab.walser("config", "set", f"--group={source}", "share.auto.offset.reset=earliest", f"errors.deadletterqueue.topic.name={name}",
               "errors.deadletterqueue.copy.record.enable=true")
    write_kafka(port, source, message)
    settings = {"bootstrap.servers": f"{HOST}:{port}", "group.id": source, "share.acknowledgement.mode": "explicit", "log_level": 0}
    with closing(kafka.ShareConsumer(settings)) as consumer:
        consumer.subscribe([source])
        for record in until("the record", lambda: consumer.poll(0.2), WAIT_SECONDS):
            consumer.acknowledge(record, kafka.AcknowledgeType.REJECT)
        consumer.commit_sync()


# Each has the protocol whose port it uses.
DETOURS: dict[str, tuple[str, Callable[[Lab, int, str, Message], None]]] = {
    "delay": ("kafka", delay),
    "queue-letter": ("amqp", reject_in_queue),
    "share-letter": ("kafka", reject_in_share_group),
}
