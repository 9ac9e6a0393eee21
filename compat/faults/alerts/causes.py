"""A real cause for each alert.

A cause is a context: entering it makes the trouble, and leaving it repairs that. It may yield a step that keeps the trouble going.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from typing import Any, NamedTuple

import confluent_kafka as kafka
import pika
from paho.mqtt import client as paho

from faults.alerts.scene import DISK_MEBIBYTES, RETAINED_BYTES_MAX, Scene
from faults.chaos import folders
from faults.contract import api
from faults.contract.machine import Faults, Machine
from harness.lab import until

Step = Callable[[], object] | None
Trouble = Iterator[Step]


class Cause(NamedTuple):
    """It has to raise the alerts in `raises`. Those in `may_raise` are true as well, but depend on timing."""

    make: Callable[[Scene], AbstractContextManager[Step]]
    raises: set[str]
    may_raise: set[str]


CAUSES: dict[str, Cause] = {}


def cause(raises: str, may_raise: str = "") -> Callable[[Callable[[Scene], Trouble]], None]:
    """Registers a cause. The names of the alerts lack their prefix."""
    def register(make: Callable[[Scene], Trouble]) -> None:
        CAUSES[make.__name__] = Cause(contextmanager(make), *({f"Walser{it}" for it in names.split()} for names in (raises, may_raise)))

    return register


@contextmanager
def topic(scene: Scene, name: str, *options: str, partitions: int = 1) -> Iterator[Machine]:
    """Yields a node that leads a partition of a new topic."""
    def leader() -> Machine | None:
        found = {it.leader for it in scene.first.metadata().partitions if it.topic == name}
        return next((it for it in scene.nodes if it.number in found), None)

    scene.first.output("topic", "create", name, f"--partitions={partitions}", *options)
    node = until("a leader", leader)
    assert node
    yield node
    scene.heal()
    scene.first.web(f"DELETE topics/{name}")


@contextmanager
def queue(scene: Scene, name: str, arguments: dict[str, str] | None = None) -> Iterator[Any]:
    """An AMQP queue. Yields a channel with confirms."""
    with pika.BlockingConnection(pika.ConnectionParameters(scene.first.host, heartbeat=0)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare(name, durable=True, arguments=arguments)
        yield channel
        channel.queue_delete(name)


def produce(node: Machine, name: str, count: int = 1, **fields: object) -> None:
    """Appends one batch."""
    node.web(f"POST topics/{name}/records", {"records": [{"value": "some value"} | fields] * count})


def damage(node: Machine, name: str) -> None:
    """Flips a bit in the first of two batches on the leader's disk."""
    produce(node, name)
    produce(node, name)
    # For two seconds, a node trusts what it has just written.
    time.sleep(2.5)
    [segment] = [it for folder in (node.data, *node.more_data) for it in folder.glob(f"{name}-0/*.log")]
    with open(segment, "r+b") as file:
        file.seek(file.read().index(b"some value"))
        file.write(b"S")


@cause("")
def healthy(scene: Scene) -> Trouble:
    """Clients of Kafka, AMQP and MQTT keep up."""
    def work() -> None:
        producer.produce("orders", b"order")
        producer.flush()
        consumer.consume(100, 0.05)
        channel.basic_publish("", "work", b"job")
        channel.connection.process_data_events()
        scene.first.output("mqtt", "publish", "rooms/1", "warm", "--qos=1")

    settings = {"bootstrap.servers": scene.cluster.bootstrap, "log_level": 0}
    producer = kafka.Producer(settings)
    consumer = kafka.Consumer(settings | {"group.id": "billing", "auto.commit.interval.ms": 500, "auto.offset.reset": "earliest"})
    with topic(scene, "orders"), topic(scene, "rooms"), queue(scene, "work") as channel, closing(consumer):
        consumer.subscribe(["orders"])
        channel.basic_consume("work", lambda _, delivery, *__: channel.basic_ack(delivery.delivery_tag))
        yield work


@cause("ProduceErrors")
def refused_records(scene: Scene) -> Trouble:
    """A producer keeps sending records that are too large for their topic."""
    def send() -> None:
        producer.produce("small", bytes(2000))
        producer.flush()

    producer = kafka.Producer({"bootstrap.servers": scene.cluster.bootstrap})
    with topic(scene, "small", "--config=max.message.bytes=1000"):
        yield send


@cause("GroupFallsBehind")
def stopped_group(scene: Scene) -> Trouble:
    """Records keep coming for a group without members."""
    with topic(scene, "clicks") as leader:
        leader.output("group", "seek", "counting", "clicks", "--to=start")
        yield lambda: produce(leader, "clicks", 500)


@cause("DeadLetters", "QueueHasNoConsumer")
def rejected_message(scene: Scene) -> Trouble:
    """A consumer rejects a message, and nobody takes its letter."""
    with queue(scene, "failed"), queue(scene, "jobs", {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "failed"}) as channel:
        channel.basic_publish("", "jobs", b"job")
        channel.basic_reject(until("the message", lambda: channel.basic_get("jobs")[0]).delivery_tag, requeue=False)
        yield None


@cause("QueueHasNoConsumer")
def forgotten_queue(scene: Scene) -> Trouble:
    """Messages keep coming for a queue without consumers."""
    with queue(scene, "forgotten") as channel:
        yield lambda: channel.basic_publish("", "forgotten", b"job")


@cause("MessagesWaitLong")
def stuck_consumer(scene: Scene) -> Trouble:
    """A consumer holds a message that is two hours old."""
    with queue(scene, "stuck") as channel:
        channel.basic_consume("stuck", lambda *_: None)
        produce(scene.first, "stuck", timestamp=int(time.time() - 7200) * 1000)
        yield None


@cause("MqttDrops")
def no_room_to_retain(scene: Scene) -> Trouble:
    """One retained message is larger than the room for all."""
    with topic(scene, "rooms"):
        scene.first.output("mqtt", "publish", "rooms/1", "x" * 2 * RETAINED_BYTES_MAX, "--qos=1", "--retain")
        yield None


@cause("MqttDrops")
def overtaken_session(scene: Scene) -> Trouble:
    """Retention deletes a message while its session is away."""
    device = paho.Client(paho.CallbackAPIVersion.VERSION2, "device", clean_session=False)
    device.on_subscribe = lambda *_: device.disconnect()

    with topic(scene, "rooms", "--config=retention.ms=1000"):
        device.connect(scene.first.host)
        device.subscribe("rooms/+", 1)
        device.loop_forever()

        scene.first.output("mqtt", "publish", "rooms/1", "warm", "--qos=1")
        until("retention", lambda: not scene.first.web("GET topics/rooms/records")["records"])

        # The node counts the loss when the session reads the log, so the device has to stay connected.
        device.connect(scene.first.host)
        device.loop_start()
        yield None
        device.disconnect()
        device.loop_stop()


@cause("NodeDown UnderReplicated UnderMinInSync PartitionsOffline ClusterProblem")
def dead_node(scene: Scene) -> Trouble:
    """It has the only replica of one topic, and another topic needs all three."""
    with topic(scene, "strict", "--config=min.insync.replicas=3"), topic(scene, "single", "--replication-factor=1") as leader:
        leader.kill()
        yield None


@cause("NoMajority NoController", "ClusterProblem NodeDown UnderReplicated UnderMinInSync")
def two_dead_nodes(scene: Scene) -> Trouble:
    """The last node has no majority."""
    for node in scene.nodes[1:]:
        node.kill()
    yield None


@cause("PartitionsAwaitRecovery PartitionsOffline", "ClusterProblem NodeDown UnderReplicated NoController")
def old_backup(scene: Scene) -> Trouble:
    """The only replica of a topic returns from a backup that lacks a record."""
    with topic(scene, "restored", "--replication-factor=1") as leader:
        produce(leader, "restored")
        leader.freeze()
        backups = [folders.Backup(it, scene.work / f"backup-{number}", in_place=False)
                   for number, it in enumerate([leader.data, *leader.more_data])]
        leader.thaw()
        produce(leader, "restored")
        leader.stop()
        for backup in backups:
            backup.restore()
        leader.start()
        yield None
        leader.output("topic", "recover", "--yes")


@cause("DiskAlmostFull", "ClusterProblem")
def filling_disk(scene: Scene) -> Trouble:
    """Another program leaves 9 % of a disk."""
    scene.first.fill((DISK_MEBIBYTES << 20) * 9 // 100)
    yield None
    scene.first.empty()


def fail_disk(scene: Scene, index: int) -> Trouble:
    """Every write and sync fails on one disk of a node."""
    def write() -> None:
        # The node may refuse it.
        with suppress(OSError):
            api.ask(scene.first.host, "POST topics/unlucky/records", {"records": [{"partition": it} for it in range(8)]}, seconds=2)

    node = scene.nodes[-1]
    with topic(scene, "unlucky", partitions=8):
        write()
        node.suffer(Faults(dead_device=[node.data, *node.more_data][index].stat().st_dev))
        yield write
        node.kill()
        node.suffer(Faults())


@cause("DiskFailed", "ClusterProblem UnderReplicated NodeDown NoMajority NoController")
def failed_first_disk(scene: Scene) -> Trouble:
    """The disk with the metadata fails."""
    yield from fail_disk(scene, 0)


@cause("DiskFailed", "ClusterProblem UnderReplicated")
def failed_second_disk(scene: Scene) -> Trouble:
    """A disk that has only partitions fails."""
    yield from fail_disk(scene, 1)


@cause("DiskSlow NodeDemoted", "ClusterProblem UnderReplicated NoController")
def slow_disk(scene: Scene) -> Trouble:
    """The syncs of one node take 100 ms."""
    scene.nodes[-1].suffer(Faults(sync_ms=100))
    yield None
    scene.nodes[-1].suffer(Faults())


@cause("BucketFails", "ClusterProblem")
def unmounted_bucket(scene: Scene) -> Trouble:
    """The directory of a tiered topic is gone."""
    bucket = scene.work / "bucket"
    with topic(scene, "tiered", "--config=remote.storage.enable=true"):
        until("the cluster's folder", lambda: list(bucket.glob("*/walser")))
        time.sleep(1)
        unmounted = bucket.rename(bucket.with_name("unmounted"))
        yield None
        unmounted.rename(bucket)


@cause("DamageNotRepaired", "ClusterProblem")
def damaged_only_copy(scene: Scene) -> Trouble:
    """A bit flips in the only replica, and the periodic check of all records finds it."""
    with topic(scene, "fragile", "--replication-factor=1") as leader:
        damage(leader, "fragile")
        leader.output("config", "set", "log.scrub.interval.ms=1000")
        yield None
        leader.output("config", "set", "log.scrub.interval.ms=-1")


@cause("DiskDamagesRecords", "ClusterProblem DamageNotRepaired UnderReplicated")
def damaged_replica(scene: Scene) -> Trouble:
    """A bit flips in one of three replicas, and a consumer reads it."""
    with topic(scene, "mended") as leader:
        damage(leader, "mended")
        yield lambda: leader.walser("topic", "consume", "mended", "--from=start")
        # The node reports the repair as a problem until it restarts.
        leader.stop()


# This comes last, because its alert returns as the second backup ages.
@cause("BackupIsOld")
def skipped_backup(scene: Scene) -> Trouble:
    """No backup follows the first."""
    scene.first.output("backup", "create", str(scene.work / "backups"))
    yield None
    scene.first.output("backup", "create", str(scene.work / "backups"))
