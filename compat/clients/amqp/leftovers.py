"""What a killed node leaves behind, on three nodes."""

import itertools
import time

from scene import Consumer, Scene, becomes, texts
from steps import avoid, leader, revive, take

from harness.lab import Lab, expect, until


def exclusive(lab: Lab, scene: Scene) -> None:
    """The exclusive queue of a killed node goes, with its topic."""
    scene.ports = itertools.cycle(lab.ports["amqp"][-1:])
    scene.channel().queue_declare(scene.name(), exclusive=True)
    avoid(lab, scene, lab.nodes[-1])
    becomes("whether the queue exists", lambda: scene.exists("queue", scene.name()), True)
    lab.nodes[-1].kill()
    until("the end of the queue", lambda: not scene.exists("queue", scene.name()))
    until("the end of its topic", lambda: scene.name() not in str(lab.walser("topic", "list")))


def auto_delete(lab: Lab, scene: Scene) -> None:
    """An auto-delete queue goes with the node of its consumer, whether that node leads it or not."""
    queues = [scene.name(str(it)) for it in range(4)]
    for queue in queues:
        scene.admin.queue_declare(queue, durable=True, auto_delete=True)
    victim = leader(lab, queues[0])
    is_led = {it: leader(lab, it) is victim for it in queues}
    scene.ports = itertools.cycle([lab.ports["amqp"][lab.nodes.index(victim)]])
    for queue in queues:
        scene.consumer(queue)
    avoid(lab, scene, victim)
    victim.kill()
    for queue in queues:
        until(f"the end of a queue that {'the killed' if is_led[queue] else 'another'} node has led",
              lambda: not scene.exists("queue", queue))  # noqa: B023


def held_messages(lab: Lab, scene: Scene) -> None:
    """A consumer outlasts the leader of its queue. What it holds stays its own, and its acknowledgements count."""
    queue = scene.filled("a b c")
    victim = leader(lab, queue)
    avoid(lab, scene, victim)
    holder = scene.consumer(queue, prefetch=3)
    held = holder.gets("a b c")
    other = scene.consumer(queue)
    victim.kill()
    scene.send(queue, "d")
    other.channel.basic_ack(other.gets("d")[0].tag)
    # Longer than a new leader waits for claims, and than an idle log stays open.
    time.sleep(3)
    other.is_quiet()
    holder.is_quiet()
    holder.channel.basic_ack(held[1].tag, multiple=True)
    holder.channel.close()
    other.channel.basic_ack(other.gets("c")[0].tag)
    other.is_quiet()
    other.channel.close()
    scene.holds(queue, "")


def expiry(lab: Lab, scene: Scene) -> None:
    """A new leader sends expired messages to the dead-letter exchange, although no client touches their queue."""
    dead = scene.queue("dead")
    queue = scene.queue(message_ttl=3000, dead_letter_exchange="", dead_letter_routing_key=dead)
    victim = leader(lab, queue)
    avoid(lab, scene, victim)
    scene.send(queue, "a b")
    victim.kill()
    letters = Consumer(scene.admin, dead).take(2)
    expect("the letters", (texts(letters), [it.headers["x-first-death-reason"] for it in letters]), ("a b", ["expired"] * 2))


def purged(lab: Lab, scene: Scene) -> None:
    """A purge holds although all nodes are killed right after it."""
    queue = scene.filled("a b c")
    expect("the purged messages", scene.admin.queue_purge(queue).method.message_count, 3)
    lab.brokers.kill()
    revive(lab)
    avoid(lab, scene, None)
    scene.send(queue, "d")
    scene.holds(queue, "d")


def leftovers(lab: Lab) -> None:
    """Queues keep their promises when nodes die."""
    lab.start()
    take(lab, exclusive, auto_delete, held_messages, expiry, purged)
