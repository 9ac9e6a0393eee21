"""Stream queues where only Walser can be asked: on a Kafka topic, through a failover, with retention, and in the other protocols."""

import time
from contextlib import closing, suppress

import bare
import pika
from confluent_kafka import Producer
from corners import url
from proton import Described, symbol
from proton.reactor import Filter
from proton.utils import BlockingConnection
from scene import Consumer, Scene, becomes, pump
from steps import avoid, leader, take

from harness.lab import Lab, expect


def reader(scene: Scene, queue: str, start: object, prefetch: int = 100) -> Consumer:
    """A consumer on a new connection."""
    return scene.consumer(queue, prefetch, arguments={"x-stream-offset": start})


def read(consumer: Consumer, count: int) -> list[int]:
    """Takes and acknowledges so many messages. Returns their offsets."""
    offsets = []
    for _ in range(count):
        [message] = consumer.take(1)
        consumer.channel.basic_ack(message.tag)
        offsets.append(message.headers["x-stream-offset"])
    return offsets


def kafka_topic(lab: Lab, scene: Scene) -> None:
    """Each consumer replays all partitions of a topic, which keeps its records and its settings when the queue goes."""
    topic = scene.name()
    lab.walser("topic", "create", topic, "--partitions=2", "--config=retention.ms=86400000")
    for partition, lines in enumerate(["a\nb\n", "c\n"]):
        lab.walser("topic", "produce", topic, f"--partition={partition}", stdin=lines)
    scene.queue(queue_type="stream", max_age="1s")

    for _ in range(2):
        found = {(it.headers["x-stream-partition"], it.headers["x-stream-offset"], it.body) for it in reader(scene, topic, "first").take(3)}
        expect("the records", found, {(0, 0, b"a"), (0, 1, b"b"), (1, 0, b"c")})

    scene.admin.queue_delete(topic)
    expect("the records of the topic", len(lab.walser("topic", "consume", topic)), 3)
    expect("its retention", "86400000" in str(lab.walser("topic", "describe", topic)), True)


def failover(lab: Lab, scene: Scene) -> None:
    """Consumers at different places go on without a gap or a repeat when the leader dies."""
    queue = scene.queue(queue_type="stream")
    doomed = leader(lab, queue)
    avoid(lab, scene, doomed)
    scene.send(queue, " ".join(map(str, range(60))))
    behind, waiting = reader(scene, queue, "first", prefetch=7), reader(scene, queue, "next")
    expect("the first offsets", read(behind, 20), list(range(20)))

    doomed.kill()
    scene.send(queue, "60 61")

    expect("the rest", read(behind, 42), list(range(20, 62)))
    expect("the new ones", read(waiting, 2), [60, 61])
    behind.is_quiet()


def displaced_consumer(lab: Lab, scene: Scene) -> None:
    """After a failover, the single active consumer stays active. One that it has displaced earlier gets nothing."""
    queue = scene.queue(queue_type="quorum", single_active_consumer=True)
    doomed = leader(lab, queue)
    avoid(lab, scene, doomed)
    displaced = scene.consumer(queue, 10)
    scene.send(queue, "a")
    displaced.channel.basic_ack(displaced.gets("a")[0].tag)
    active = scene.consumer(queue, 10, arguments={"x-priority": 10})
    scene.send(queue, "b")
    active.gets("b")

    doomed.kill()
    scene.send(queue, "c")

    active.gets("c")
    displaced.is_quiet()


def stalled(_: Lab, scene: Scene) -> None:
    """A consumer that reads nothing for a while keeps its place, and holds up no other."""
    queue, count = scene.queue(queue_type="stream"), 300
    sleeper = reader(scene, queue, "first", prefetch=count)
    for _count in range(count):
        scene.sender.basic_publish("", queue, b"x" * 100_000)
    expect("the offsets of another consumer", read(reader(scene, queue, 0), count), list(range(count)))

    time.sleep(5)

    expect("the offsets", read(sleeper, count), list(range(count)))
    sleeper.is_quiet()


def transactions(_: Lab, scene: Scene) -> None:
    """A consumer passes over the markers of commits, and a rejection brings nothing back."""
    queues, channel = [scene.queue(it, queue_type="stream") for it in "ab"], scene.channel()
    channel.tx_select()
    for body in "123":
        for queue in queues:
            channel.basic_publish("", queue, body)
        channel.tx_commit()

    consumer = reader(scene, queues[0], "first", prefetch=1)
    for body in "123":
        consumer.channel.basic_nack(consumer.gets(body)[0].tag, requeue=True)
    consumer.is_quiet()


def open_transaction(lab: Lab, scene: Scene) -> None:
    """A consumer that starts at `next` gets nothing that waits behind an open Kafka transaction."""
    queue = scene.queue(queue_type="stream")
    producer = Producer({"bootstrap.servers": lab.brokers.bootstrap, "transactional.id": queue})
    producer.init_transactions(30)
    producer.begin_transaction()
    producer.produce(queue, b"older")
    producer.flush(30)
    consumer = reader(scene, queue, "next")
    consumer.is_quiet()
    producer.commit_transaction(30)
    scene.send(queue, "newer")
    consumer.gets("newer")


def limit_in_transaction(lab: Lab, scene: Scene) -> None:
    """Messages behind an open Kafka transaction count against the byte limit of their queue."""
    queue = scene.queue(max_length_bytes=5000, overflow="reject-publish")
    producer = Producer({"bootstrap.servers": lab.brokers.bootstrap, "transactional.id": queue})
    producer.init_transactions(30)
    producer.begin_transaction()
    producer.produce(queue, b"open")
    producer.flush(30)
    channel, confirmed = scene.channel(), 0
    channel.confirm_delivery()
    for _ in range(10):
        with suppress(pika.exceptions.NackError):
            channel.basic_publish("", queue, b"x" * 1000)
            confirmed += 1
    producer.abort_transaction(30)
    expect("the confirmed messages", confirmed, 4)


def retention(lab: Lab, scene: Scene) -> None:
    """A policy replaces `x-max-age`, and the argument counts again without it. Acknowledgements delete nothing."""
    lab.walser("amqp", "policy", "set", "keep", f"^{scene.name()}$", "max-age=1D", "--apply-to=streams")
    queue = scene.filled("a b", queue_type="stream", max_age="1s")
    read(reader(scene, queue, "first"), 2)
    time.sleep(7)
    read(reader(scene, queue, "first"), 2)

    lab.walser("amqp", "policy", "delete", "--yes", "keep")

    becomes("the records of the topic", lambda: lab.walser("topic", "consume", queue), [])
    expect("the messages that count as lost", lab.metric('walser_amqp_dropped_total{reason="retention"}'), 0)
    consumer = reader(scene, queue, 0)
    scene.send(queue, "c")
    expect("the offset of the oldest message", read(consumer, 1), [2])


def other_protocols(lab: Lab, scene: Scene) -> None:
    """STOMP and AMQP 1.0 choose their start as in RabbitMQ."""
    queue = scene.filled("a b c", queue_type="stream")
    with bare.dial(lab.ports["stomp"][-1]) as connection:
        headers = f"id:1\ndestination:/amq/queue/{queue}\nack:client\nprefetch-count:9\nx-stream-offset:offset=1\n"
        said = bare.ask(connection, f"CONNECT\naccept-version:1.2\nhost:/\n\n\0SUBSCRIBE\n{headers}\n\0".encode(), b"\n\nc\0")
    expect("the offsets in STOMP", [it for it in said.split() if it.startswith(b"x-stream")], [b"x-stream-offset:1", b"x-stream-offset:2"])

    name = symbol("rabbitmq:stream-offset-spec")
    with closing(BlockingConnection(url(lab))) as connection:
        for start, wanted in (("first", b"a"), (2, b"c")):
            receiver = connection.create_receiver(f"/queues/{queue}", name=str(start), options=Filter({name: Described(name, start)}))
            message = receiver.receive(10)
            expect(f"the message at {start} in AMQP 1.0", bytes(message.body), wanted)


def no_stream(lab: Lab, scene: Scene) -> None:
    """A subscriber that asks to replay another type of queue is refused, and takes no message."""
    queue = scene.filled("a")
    with bare.dial(lab.ports["stomp"][-1]) as connection:
        headers = f"id:1\ndestination:/amq/queue/{queue}\nx-stream-offset:first\n"
        said = bare.ask(connection, f"CONNECT\naccept-version:1.2\nhost:/\n\n\0SUBSCRIBE\n{headers}\n\0".encode(), b"classic_queue")
    expect("whether STOMP gets an error", b"ERROR" in said, True)
    scene.holds(queue, "a")


def forged_offset(_: Lab, scene: Scene) -> None:
    """A publisher cannot make a consumer store a wrong position."""
    queue = scene.queue(queue_type="stream")
    consumer = reader(scene, queue, "next")
    scene.sender.basic_publish("", queue, b"a", pika.BasicProperties(headers={"x-stream-offset": 99, "own": 1}))
    pump(consumer.channel, lambda: consumer.waiting)
    expect("the headers", consumer.gets("a")[0].headers, {"x-stream-offset": 0, "own": 1})


def replay(lab: Lab) -> None:
    """All but the failover, on the same nodes."""
    lab.start({"log.retention.check.interval.ms": "1000"})
    take(lab, kafka_topic, stalled, transactions, open_transaction, limit_in_transaction, retention, other_protocols, no_stream, forged_offset)


def replay_failover(lab: Lab) -> None:
    """It needs three nodes."""
    lab.start()
    take(lab, failover, displaced_consumer)
