"""What leaves the disk, and what has to stay."""

import time
from contextlib import suppress

from scene import Scene, becomes, texts
from steps import partitions, take

from harness.lab import Lab, expect

# A queue trims its log every five seconds.
TRIM_SECONDS = 6


def copies(lab: Lab, topic: str, word: str) -> int:
    """How many nodes have a word in a segment of the topic."""
    nodes = set()
    for node in lab.nodes:
        for path in node.data.glob(f"{topic}-0/*.log*"):
            with suppress(FileNotFoundError):
                if word.encode() in path.read_bytes():
                    nodes.add(node)
    return len(nodes)


def own_topic(lab: Lab, scene: Scene) -> None:
    """Acknowledged messages leave all nodes. An unacknowledged one stays, although later ones are acknowledged."""
    done, held = scene.queue("done"), scene.queue("held")
    for queue in (done, held):
        scene.send(queue, "first-body second-body third-body")
        becomes(f"the copies of {queue}", lambda: copies(lab, queue, "third-body"), len(lab.nodes))  # noqa: B023
    holder, finisher = scene.consumer(held), scene.consumer(done)
    for message in holder.take(3)[::2]:
        holder.channel.basic_ack(message.tag)
    finisher.channel.basic_ack(finisher.take(3)[-1].tag, multiple=True)
    becomes("the starts of the logs", lambda: [partitions(lab, it)[0]["start"] for it in (done, held)], [3, 1])
    becomes("the copies of an acknowledged message", lambda: copies(lab, done, "-body"), 0)
    expect("the copies of the unacknowledged message", copies(lab, held, "second-body"), len(lab.nodes))
    holder.channel.close()
    scene.holds(held, "second-body")
    becomes("its copies after a get, without a consumer", lambda: copies(lab, held, "-body"), 0)


def existing_topic(lab: Lab, scene: Scene) -> None:
    """A queue on an existing topic delivers the records of all partitions, and removes none."""
    topic = scene.name()

    def produce(word: str) -> list[str]:
        for partition in range(3):
            lab.walser("topic", "produce", topic, f"--partition={partition}", stdin="".join(f"{word}{partition}{it}\n" for it in "ab"))
        return [f"{word}{partition}{it}" for partition in range(3) for it in "ab"]

    lab.walser("topic", "create", topic, "--partitions=3")
    records = produce("old")
    consumer = scene.consumer(scene.queue())
    records += produce("new")
    got = consumer.take(len(records))
    expect("the deliveries", sorted(texts(got).split()), sorted(records))
    consumer.channel.basic_ack(got[-1].tag, multiple=True)
    consumer.channel.close()
    records += produce("purged")
    scene.has(topic, 6)
    expect("the purged messages", scene.admin.queue_purge(topic).method.message_count, 6)
    scene.consumer(topic).is_quiet()
    time.sleep(TRIM_SECONDS)
    scene.admin.queue_delete(topic)
    scene.goes("queue", topic)
    time.sleep(1)
    expect("the records", sorted(it["value"] for it in lab.walser("topic", "consume", topic, "--from=start")), sorted(records))


def disk(lab: Lab) -> None:
    """A queue cleans up its own topic, and no other."""
    lab.start({"log.retention.check.interval.ms": "500"})
    take(lab, own_topic, existing_topic)
