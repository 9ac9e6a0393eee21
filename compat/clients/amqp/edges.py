"""Large numbers, odd names, and features that meet: where a broker's own limits and shortcuts would show."""

from typing import Any

from pika.spec import Channel as ChannelMethods
from pika.spec import Queue
from scene import Channel, Consumer, Scene, closes, scenario

from harness.lab import expect


def declared_name(channel: Channel, queue: str, passive: bool = False) -> str:
    """Declares a queue, and returns the name in the answer. pika's own method waits for ever if that name differs."""
    answers: list[Any] = []
    channel._impl._rpc(Queue.Declare(queue=queue, durable=True, passive=passive), answers.append, [Queue.DeclareOk])
    channel._flush_output(lambda: answers)
    return str(answers[0].method.queue)


@scenario
def high_priorities(scene: Scene) -> None:
    """Priorities above 31 stay apart. Those above the queue's maximum count as the maximum."""
    queue = scene.queue(max_priority=100)
    for priority in (10, 31, 32, 50, 99, 100, 200, 0):
        scene.send(queue, str(priority), priority=priority)
    scene.holds(queue, "100 200 99 50 32 31 10 0")


@scenario
def highest_priority(scene: Scene) -> None:
    """A queue can have priorities up to 255."""
    queue = scene.queue(max_priority=255)
    for priority in (1, 254, 255, 128):
        scene.send(queue, str(priority), priority=priority)
    scene.holds(queue, "255 254 128 1")

    with closes("channel", 406):
        scene.queue("above", max_priority=256)


@scenario
def get_beside_global_prefetch(scene: Scene) -> None:
    """A message from a get does not use up a global prefetch, and its ack frees none."""
    queue = scene.filled("a b c")
    channel = scene.channel()
    channel.basic_qos(prefetch_count=1, global_qos=True)
    fetched = scene.get(channel, queue)
    consumer = Consumer(channel, queue)
    delivered, = consumer.gets("b")

    channel.basic_ack(fetched.tag)
    consumer.is_quiet()
    channel.basic_ack(delivered.tag)
    consumer.gets("c")


@scenario
def requeue_into_full_queue(scene: Scene) -> None:
    """A message that is requeued into a full queue is dropped as its head, before the next get."""
    dead = scene.queue("dead")
    queue = scene.queue(max_length=1, dead_letter_exchange="", dead_letter_routing_key=dead)
    # Without confirms, the publish, the nack and the get arrive together.
    channel = scene.channel()
    rounds = 25
    for _ in range(rounds):
        channel.basic_publish("", queue, "old")
        old = scene.get(channel, queue)
        channel.basic_publish("", queue, "new")
        channel.basic_nack(old.tag, requeue=True)
        expect("the head", scene.get(channel, queue, auto_ack=True).body, b"new")

    expect("the reasons", {it.headers["x-first-death-reason"] for it in scene.holds(dead, "old " * rounds)}, {"maxlen"})


@scenario
def requeue_into_rejecting_queue(scene: Scene) -> None:
    """A full queue that rejects new messages still takes a requeued one."""
    queue = scene.filled("old", max_length=1, overflow="reject-publish")
    channel = scene.channel()
    old = scene.get(channel, queue)
    scene.send(queue, "new")
    channel.basic_nack(old.tag, requeue=True)
    scene.holds(queue, "old new")


@scenario
def single_active_priority(scene: Scene) -> None:
    """On a quorum queue, the consumer with the highest priority becomes the single active one."""
    queue = scene.queue(queue_type="quorum", single_active_consumer=True)
    standby = scene.consumer(queue, 10)
    main = scene.consumer(queue, 10, arguments={"x-priority": 10})
    equal = scene.consumer(queue, 10, arguments={"x-priority": 10})
    scene.send(queue, "a b")
    main.gets("a b")

    main.channel.basic_ack(2, multiple=True)
    main.channel.basic_cancel(main.tag)
    scene.send(queue, "c")
    equal.gets("c")
    standby.is_quiet()


@scenario
def single_active_handover(scene: Scene) -> None:
    """A consumer of higher priority takes over a quorum queue only when the active one has acknowledged everything."""
    queue = scene.filled("a", queue_type="quorum", single_active_consumer=True)
    standby = scene.consumer(queue, 10)
    standby.gets("a")
    main = scene.consumer(queue, 10, arguments={"x-priority": 10})
    scene.send(queue, "b")
    main.is_quiet()
    standby.is_quiet()

    standby.channel.basic_ack(1)
    main.gets("b")


@scenario
def single_active_classic_priority(scene: Scene) -> None:
    """On a classic queue, the first consumer stays the single active one whatever its priority."""
    queue = scene.queue(single_active_consumer=True)
    first = scene.consumer(queue, 10)
    second = scene.consumer(queue, 10, arguments={"x-priority": 10})
    scene.send(queue, "a")
    first.gets("a")
    second.is_quiet()


@scenario
def line_breaks_in_queue_names(scene: Scene) -> None:
    """Declaring, binding and deleting drop the line breaks of a queue's name. A get does not."""
    queue = scene.name("abc")
    broken = scene.name("a\nb\rc")
    for passive in (False, True):
        expect("the declared name", declared_name(scene.admin, broken, passive), queue)

    exchange = scene.exchange()
    scene.admin.queue_bind(broken, exchange, "key\n")
    scene.send("key", "lost", exchange)
    scene.send("key\n", "a", exchange)
    scene.holds(queue, "a")
    with closes("channel", 404):
        scene.channel().basic_get(broken)

    scene.admin.queue_delete(broken)
    scene.goes("queue", queue)


@scenario
def line_breaks_in_exchange_names(scene: Scene) -> None:
    """Declaring, binding and deleting drop the line breaks of an exchange's name. Publishing does not."""
    exchange = scene.name("xy")
    broken = scene.exchange("fanout", "x\r\ny")
    queue = scene.bound(broken)
    scene.send("", "a", exchange)
    scene.holds(queue, "a")
    with closes("channel", 404):
        scene.send("", "b", broken)

    scene.admin.exchange_delete(broken)
    scene.goes("exchange", exchange)


@scenario
def double_ack_in_transaction(scene: Scene) -> None:
    """A transaction refuses a second ack of one message at once, but takes it after a rollback."""
    queue = scene.filled("a")
    channel = scene.channel()
    channel.tx_select()
    tag = scene.get(channel, queue).tag
    channel.basic_ack(tag)
    channel.tx_rollback()
    channel.basic_ack(tag)
    channel.basic_qos()

    with closes("channel", 406, f"PRECONDITION_FAILED - unknown delivery tag {tag}"):
        channel.basic_ack(tag)
        channel.basic_qos()
    scene.holds(queue, "a")


@scenario
def full_global_prefetch(scene: Scene) -> None:
    """A channel whose global prefetch is used up leaves the messages of its other queues to other channels."""
    first = scene.filled("a")
    second = scene.queue("second")
    scene.send(second, "b")
    channel = scene.channel()
    channel.basic_qos(prefetch_count=1, global_qos=True)
    Consumer(channel, first).gets("a")
    Consumer(channel, second).is_quiet()

    expect("the ready messages and the consumers", scene.counts(second), (1, 1))


@scenario
def fetched_message_keeps_its_place(scene: Scene) -> None:
    """The next single active consumer gets a fetched message before the later ones of the same connection."""
    queue = scene.filled("a b c", single_active_consumer=True)
    channel = scene.channel()
    scene.get(channel, queue)
    channel.basic_qos(prefetch_count=1)
    Consumer(channel, queue).gets("b")
    standby = scene.consumer(queue, 10)

    # pika's own close would cancel the consumer first.
    channel._impl._send_method(ChannelMethods.Close(200, "", 0, 0))
    channel.connection.process_data_events()
    standby.gets("a b c")
