"""Real faults that `--planted` puts into the cluster after the upgrade. The checks have to find each kind."""

import subprocess

from confluent_kafka import ConsumerGroupTopicPartitions, Producer, TopicPartition

from faults.upgrade.load import COMPACTED, GROUP, MIXED, PLAIN, TRANSACTIONAL, Load
from faults.upgrade.nodes import STUCK_SECONDS, UpgradableNode
from faults.upgrade.protocols import Protocols
from faults.upgrade.release import Release

KINDS = {"lost", "doubled", "aborted", "unknown", "key", "offset", "group", "error", "replica"}


def kinds(release: Release) -> set[str]:
    """What the checks have to find."""
    return KINDS | ({"mqtt", "amqp", "actor"} if release.protocols else set())


def in_actor(node: UpgradableNode) -> None:
    """Makes an actor count one call too many. The load still runs."""
    command = [str(node.binary), "service", "call", "counter.0", "", "-b", node.bootstrap]
    subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=STUCK_SECONDS, check=True)


def in_messages(protocols: Protocols) -> None:
    """Gets a message acknowledged that its reader never sees. All these clients have stopped."""
    for writer, _ in protocols.pairs.values():
        writer.step()
        writer.end()


def in_cluster(load: Load) -> None:
    """Plants what clients can see. The load has stopped."""
    admin, writer = load.admin(), load.writers[0]
    # The first acknowledged record is lost, and the group's offset goes back.
    futures = [*admin.delete_records([TopicPartition(PLAIN, 0, 1)]).values(),
               *admin.alter_consumer_group_offsets([ConsumerGroupTopicPartitions(GROUP, [TopicPartition(PLAIN, 1, 1)])]).values()]
    for future in futures:
        future.result(STUCK_SECONDS)
    producer = Producer({"bootstrap.servers": load.bootstrap, "log_level": 0})
    producer.produce(PLAIN, writer.acknowledged[PLAIN, 2][0].value, partition=2)
    producer.produce(TRANSACTIONAL, next(iter(load.transactor.aborted)), partition=0)
    producer.produce(COMPACTED, "an old value", "key 0", partition=0)
    # The broker refuses a record without a key in a compacted topic, and no client retries that.
    producer.produce(COMPACTED, "no key", partition=1, on_delivery=writer.delivered)
    producer.flush(STUCK_SECONDS)


def on_disk(node: UpgradableNode) -> None:
    """Takes a partition's records from a node that has stopped."""
    for segment in (node.data / f"{MIXED}-0").glob("*.log"):
        segment.write_bytes(b"")
