"""What counts, limits and purges see beyond plain messages: delayed ones, requeued ones, markers, and priorities of quorum queues."""

import time
from contextlib import closing

import bare
import pika
from corners import fill, url
from pika.exceptions import NackError
from proton import Message, symbol
from proton.utils import BlockingConnection
from scene import Consumer, Scene, closes, pump
from steps import leader, revive, take

from harness.lab import Lab, expect


def delay(lab: Lab, queue: str, bodies: str, seconds: float) -> None:
    """Sends each word with a delay, over AMQP 1.0."""
    with closing(BlockingConnection(url(lab))) as connection:
        sender = connection.create_sender(f"/queues/{queue}")
        for body in bodies.split():
            sender.send(Message(body=body, annotations={symbol("x-opt-delivery-time"): int((time.time() + seconds) * 1000)}))


def last_letters(_: Lab, scene: Scene) -> None:
    """A queue that goes with its consumer or its connection stores its dead letters first."""
    dead = scene.queue("dead")
    for number, options in enumerate([{"auto_delete": True}, {"exclusive": True}, {"auto_delete": True, "exclusive": True}] * 2):
        channel, queue = scene.channel(), scene.name(f"q{number}")
        channel.queue_declare(queue, arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": dead}, **options)
        fill(scene, queue, 200)
        for message in Consumer(channel, queue).take(200):
            channel.basic_reject(message.tag, requeue=False)
        channel.connection.close()
        scene.has(dead, 200 * (number + 1))
        scene.goes("queue", queue)


def waiting_letters(_: Lab, scene: Scene) -> None:
    """`if-empty` spares dead letters that wait for room. They flow as soon as there is some."""
    dead = scene.queue("dead", max_length=1, overflow="reject-publish")
    queue = scene.queue(message_ttl=0, dead_letter_exchange="", dead_letter_routing_key=dead)
    fill(scene, queue, 100)
    with closes("channel", 406):
        scene.channel().queue_delete(queue, if_empty=True)
    scene.consumer(dead, auto_ack=True).take(100)


def letters_beyond_limit(lab: Lab, scene: Scene) -> None:
    """However a queue goes, the letters of all its partitions reach a full queue. Its name is free at once."""
    dead, fanout = scene.queue("dead", max_length=1, overflow="reject-publish"), scene.exchange("fanout")
    for number, way in enumerate(["auto_delete", "exclusive", "expires", "delete", "partitions"], 1):
        queue, channel = scene.name(way), scene.channel(is_confirmed=True)
        if way == "partitions":
            lab.walser("topic", "create", queue, "--partitions=4")
        arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": dead}
        options = {"auto_delete": way in ("auto_delete", "partitions"), "exclusive": way == "exclusive",
                   "arguments": arguments | ({"x-expires": 3_000} if way == "expires" else {})}
        channel.queue_declare(queue, **options)
        channel.queue_bind(queue, fanout)
        consumer = Consumer(channel, queue)
        for key in range(20):
            channel.basic_publish(fanout, f"k{key}", b"x")
        channel.basic_nack(consumer.take(20)[-1].tag, multiple=True, requeue=False)
        if way == "delete":
            channel.queue_delete(queue)
        channel.connection.close()
        if way in ("auto_delete", "exclusive"):
            again = scene.channel(is_confirmed=True)
            again.queue_declare(queue, **options)
            again.basic_publish("", queue, b"new")
            time.sleep(0.5)
            expect("the message in the new queue", scene.get(again, queue, auto_ack=True).body, b"new")
            again.queue_delete(queue)
        scene.has(dead, 20 * number)
        scene.goes("queue", queue)


def letters_unavailable(lab: Lab, scene: Scene) -> None:
    """While no letter can be stored, a declaration keeps an auto-delete queue with its new messages."""
    dead, queue, channel = scene.queue("dead"), scene.name(), scene.channel(is_confirmed=True)
    options = {"auto_delete": True, "arguments": {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": dead}}
    lab.walser("config", "set", f"--topic={dead}", "min.insync.replicas=9")
    channel.queue_declare(queue, **options)
    channel.basic_publish("", queue, b"old")
    channel.basic_reject(Consumer(channel, queue).take(1)[0].tag, requeue=False)
    channel.connection.close()
    scene.admin.queue_declare(queue, **options)
    scene.send(queue, "new")
    lab.walser("config", "set", f"--topic={dead}", "min.insync.replicas=1")
    scene.has(dead, 1)
    time.sleep(1)
    scene.has(queue, 1)


def restart(lab: Lab, scene: Scene, queue: str) -> None:
    """Kills the leader of a queue, and starts it again."""
    leader(lab, queue).kill()
    revive(lab)
    vars(scene).pop("admin")


def is_refused(scene: Scene, queue: str, body: str) -> bool:
    """Publishes a message."""
    try:
        scene.send(queue, body)
    except NackError:
        return True
    return False


def delayed_counted(lab: Lab, scene: Scene) -> None:
    """A delayed message counts once, before and after it is due. It fills a limit and keeps its queue from `if-empty`."""
    queue = scene.queue(max_length=3, overflow="reject-publish")
    delay(lab, queue, "late", 600)
    with closes("channel", 406):
        scene.channel().queue_delete(queue, if_empty=True)
    delay(lab, queue, "soon", 1)
    expect("which messages are refused", [is_refused(scene, queue, it) for it in ("now", "more")], [False, True])
    found = {scene.get(scene.admin, queue, auto_ack=True).body for _ in range(2)}
    expect("the messages that are due", found, {b"now", b"soon"})
    scene.has(queue, 1)


def delayed_purged(lab: Lab, scene: Scene) -> None:
    """A purge drops the delayed messages for good, and no later one."""
    queue = scene.filled("now")
    delay(lab, queue, "a b", 4)
    due = time.monotonic() + 4
    expect("the count", scene.counts(queue)[0], 3)
    expect("the purged messages", scene.admin.queue_purge(queue).method.message_count, 3)
    delay(lab, queue, "kept", 1)
    restart(lab, scene, queue)
    time.sleep(max(due - time.monotonic(), 0) + 1)
    scene.holds(queue, "kept")


def requeued_bytes(_: Lab, scene: Scene) -> None:
    """A requeued message counts with its bytes, until it is taken again."""
    queue, channel = scene.filled("aaaa", max_length_bytes=6, overflow="reject-publish"), scene.channel()
    channel.basic_reject(scene.get(channel, queue).tag, requeue=True)
    scene.has(queue, 1)
    expect("whether four more bytes are refused", is_refused(scene, queue, "bbbb"), True)
    scene.get(channel, queue)
    expect("whether they are refused afterwards", is_refused(scene, queue, "bbbb"), False)


def markers(_: Lab, scene: Scene) -> None:
    """The markers of transactions count neither as ready nor as purged."""
    queues, channel = [scene.queue(it) for it in "ab"], scene.channel()
    channel.tx_select()
    for _count in range(3):
        for queue in queues:
            channel.basic_publish("", queue, b"m")
        channel.tx_commit()
    expect("the count", scene.counts(queues[0])[0], 3)
    expect("the count after a get", scene.get(channel, queues[0]).method.message_count, 2)
    expect("the purged messages", scene.admin.queue_purge(queues[1]).method.message_count, 3)


def quorum_priorities(lab: Lab, scene: Scene) -> None:
    """A quorum queue delivers priorities above 4 first, and each class in its order. Its definition shows nothing of that."""
    queue = scene.queue(queue_type="quorum")
    for body, priority in (("a", None), ("b", 4), ("X", 5), ("c", 0), ("Y", 200)):
        scene.send(queue, body, priority=priority)
    scene.queue(queue_type="quorum")
    scene.holds(queue, "X Y a b c")
    [listed] = (it for it in lab.walser("amqp", "queues") if it["name"] == queue)
    expect("the arguments", listed["arguments"], {"x-queue-type": "quorum"})
    unordered = scene.queue("unordered", queue_type="quorum", max_priority=0)
    for body, priority in (("a", 0), ("X", 9)):
        scene.send(unordered, body, priority=priority)
    scene.holds(unordered, "a X")


def long_quorum_backlog(_: Lab, scene: Scene) -> None:
    """A dispatcher that counts a backlog in several turns has the right count, and so has the next after a rest."""
    queue, channel = scene.queue(queue_type="quorum"), scene.channel()
    for number in range(60):
        channel.basic_publish("", queue, b"x" * 100_000, pika.BasicProperties(priority=9 * (number % 2)))
    scene.has(queue, 60)
    time.sleep(11)
    fill(scene, queue, 5)
    scene.has(queue, 65)
    expect("the priorities", [it.properties.priority for it in scene.consumer(queue, auto_ack=True).take(65)], [9] * 30 + [0] * 30 + [None] * 5)
    scene.has(queue, 0, 1)


def foreign_record(lab: Lab, scene: Scene) -> None:
    """A reader of STOMP gets the key of a record, headers whose names a frame uses, and the last of two equal ones."""
    queue = scene.queue()
    headers = [f"--header={it}" for it in ("type=order", "destination=Rome", "twice=1", "twice=2")]
    lab.walser("topic", "produce", queue, "--key-separator=:", *headers, stdin="k7:m\n")
    own = [f"--header={it}" for it in ("x-routing-key=own", "type=hidden", "x-header-type=own")]
    lab.walser("topic", "produce", queue, "--key-separator=:", *own, stdin="k8:m\n")
    with bare.dial(lab.ports["stomp"][-1]) as connection:
        connection.sendall(f"CONNECT\naccept-version:1.2\nhost:/\n\n\0SUBSCRIBE\nid:1\ndestination:/amq/queue/{queue}\n\n\0".encode())
        said = b""
        while said.count(b"\0") < 3:
            said += connection.recv(65_536) or b"\0"
    lines = [it for it in said.decode().splitlines() if it.startswith(("x-", "twice"))]
    expect("the headers", lines, ["x-routing-key:k7", "x-header-type:order", "x-header-destination:Rome", "twice:2",
                                  "x-routing-key:own", "x-header-type:own"])


def scattered(lab: Lab, scene: Scene) -> None:
    """Settled messages stay settled if their ranges fill several requests, and batches above the broker's `message.max.bytes`."""
    queue, count = scene.queue(), 120_000
    fill(scene, queue, count)
    consumer = scene.consumer(queue)
    pump(consumer.channel, lambda: len(consumer.waiting) == count, 60)
    for message in consumer.take(count)[1::2]:
        consumer.channel.basic_ack(message.tag)
    consumer.channel.connection.close()
    scene.has(queue, count // 2)
    restart(lab, scene, queue)
    scene.has(queue, count // 2)


def many_consumers(_: Lab, scene: Scene) -> None:
    """One channel has more than 1,000 consumers, and each gets its share."""
    queue = scene.queue()
    channel = scene.channel()
    channel.basic_qos(prefetch_count=1)
    consumers = [Consumer(channel, queue) for _count in range(1100)]
    scene.has(queue, 0, len(consumers))

    for _consumer in consumers:
        scene.admin.basic_publish("", queue, "m")
    for consumer in consumers:
        consumer.gets("m")


def counts(lab: Lab) -> None:
    """All of these, on the same nodes."""
    lab.start()
    take(lab, delayed_counted, requeued_bytes, markers, quorum_priorities, long_quorum_backlog, foreign_record, delayed_purged,
         last_letters, waiting_letters, letters_beyond_limit, letters_unavailable)


def large_state(lab: Lab) -> None:
    """It takes too long for CI."""
    lab.start({"message.max.bytes": "131072"})
    take(lab, scattered, many_consumers)
