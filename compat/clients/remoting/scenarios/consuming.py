"""Consumers and their groups."""

import itertools
import json
import time
from collections import Counter

from clients.remoting import frames
from clients.remoting.bridge import Delivery, Draft, now_ms
from clients.remoting.scene import JAVA, QUEUES, SILENCE_SECONDS, Member, Scene, eventually, numbered, refusal, scenario, until
from harness.lab import expect


def await_division(producer: Member, members: list[Member]) -> None:
    """Waits until each member reads its share of the queues, and no queue is read twice."""
    rounds = itertools.count()

    def shares() -> list[int]:
        bodies = set(producer.spread(f"probe{next(rounds)}-"))
        until("a message from each queue", lambda: bodies <= {body for it in members for body in it.bodies()})
        time.sleep(0.5)
        return [sum(body in bodies for body in it.bodies()) for it in members]

    eventually("queues of each member", shares, [QUEUES // len(members)] * len(members))


@scenario(is_slow=True)
def clustering(scene: Scene) -> None:
    """Two members divide the queues, and each message goes to one. When one leaves, the other takes over."""
    def new() -> list[str]:
        return sorted(it for it in first.bodies() + second.bodies() if it in bodies)

    first, second, producer = scene.consumer(), scene.consumer(), scene.producer()
    await_division(producer, [first, second])
    bodies = numbered("shared", 40)
    producer.send(*bodies)
    eventually("messages of both members", new, bodies)
    second.stop()
    first.awaits(producer.spread("alone"))


@scenario()
def resume(scene: Scene) -> None:
    """A new member starts where the last one has stopped."""
    producer, first = scene.producer(), scene.consumer()
    first.gets(producer.spread("old"))
    first.stop()
    eventually("the group's offsets", scene.committed, QUEUES)
    bodies = producer.spread("new")
    scene.consumer().gets(bodies)


@scenario(is_slow=True)
def ordered(scene: Scene) -> None:
    """Ordered consumers keep each queue's order while a message fails and a second member takes queues over."""
    handled: list[Delivery] = []
    attempts: Counter[str] = Counter()

    def handle(message: Delivery) -> str:
        attempts[message.body] += 1
        if message.body.endswith("3") and attempts[message.body] < 3:
            return "again"
        handled.append(message)
        return "done"

    def write_line() -> bool:
        sent.extend(bodies := [f"line{queue}-{len(sent) // QUEUES:04}" for queue in range(QUEUES)])
        for queue, body in enumerate(bodies):
            producer.send(body, queue=queue)
        time.sleep(0.3)
        return len(sent) >= 10 * QUEUES

    sent: list[str] = []
    producer, first = scene.producer(), scene.consumer("ordered", handle)
    until("ten lines", write_line)
    if scene.bridge.client == "go":
        # This client keeps the lock of a queue that it gives up, until the lock ends a minute later.
        first.stop()
    second = scene.consumer("ordered", handle)
    until("the second member's share", lambda: write_line() and len({it.queue for it in second.got}) >= QUEUES // 2)
    eventually("messages that are not handled", lambda: set(sent) - {it.body for it in handled}, set())
    for queue in range(QUEUES):
        line = list(dict.fromkeys(it.body for it in handled if it.queue == queue))
        expect(f"the order in queue {queue}", line, sent[queue::QUEUES])


@scenario(is_slow=True)
def locks(scene: Scene) -> None:
    """An ordered consumer leaves a queue alone while another client has its lock, and keeps others out of its own."""
    def as_rival(code: int, queue: int) -> bytes:
        place = {"topic": scene.name, "brokerName": scene.site.broker_name, "queueId": queue}
        return scene.site.ask(code, {}, {"consumerGroup": scene.name, "clientId": "rival", "mqSet": [place]}).body

    def can_lock(queue: int) -> bool:
        return bool(json.loads(as_rival(frames.LOCK, queue))["lockOKMQSet"])

    expect("whether the rival gets a free lock", can_lock(0), True)
    consumer = scene.consumer("ordered")
    expect("whether the rival renews its lock", can_lock(0), True)
    bodies = scene.producer().spread("locked")
    consumer.gets(bodies[1:])
    expect("whether the rival gets the consumer's lock", can_lock(1), False)
    as_rival(frames.UNLOCK, 0)
    consumer.gets(bodies)


@scenario()
def pull(scene: Scene) -> None:
    """A lite pull consumer polls and commits."""
    producer, bodies = scene.producer(), numbered("pulled", 40)
    producer.send(*bodies[:20])
    consumer = scene.consumer("pull")
    consumer.awaits(bodies[:20])
    producer.send(*bodies[20:])
    consumer.gets(bodies)
    consumer.stop()
    eventually("the group's offsets", scene.committed, len(bodies))


@scenario(clients=JAVA)
def seek(scene: Scene) -> None:
    """A lite pull consumer assigns queues to itself, and seeks to a time."""
    producer = scene.producer()
    producer.spread("before")
    time.sleep(0.1)
    middle = now_ms()
    time.sleep(0.1)
    bodies = producer.spread("after")
    scene.consumer("seek", start_ms=middle).gets(bodies)


@scenario()
def broadcast(scene: Scene) -> None:
    """Each broadcast consumer gets every message, and the broker keeps no offsets."""
    members = [scene.consumer(broadcast=True) for _ in range(2)]
    bodies = scene.producer().spread("all")
    for member in members:
        member.gets(bodies)
    expect("the group's offsets on the broker", scene.committed(), 0)


@scenario()
def tags(scene: Scene) -> None:
    """A tag filter passes only its tags, also behind many others and with equal hashes."""
    producer = scene.producer()
    producer.send(*(Draft(it, tag="noise") for it in numbered("noise", 100)), mode="batch")
    # Java gives `Aa` and `BB` the same hash.
    producer.send(*(Draft(it, tag=it) for it in ("paid", "sent", "Aa", "BB", "lost")), "untagged")
    consumer = scene.consumer(tags="paid || sent || Aa")
    consumer.gets(["paid", "sent", "Aa"])
    eventually("the group's offsets", scene.committed, 106)


@scenario()
def sql(scene: Scene) -> None:
    """An SQL filter sees tags and properties."""
    consumer = scene.consumer(sql="TAGS = 'paid' AND (total BETWEEN 10 AND 99 OR vip = TRUE)")
    scene.producer().send(
        Draft("middle", tag="paid", properties={"total": "50"}), Draft("small", tag="paid", properties={"total": "5"}),
        Draft("vip", tag="paid", properties={"total": "500", "vip": "true"}), Draft("bare", tag="paid"),
        Draft("unpaid", tag="open", properties={"total": "50"}))
    consumer.gets(["middle", "vip"])


@scenario(clients=(*JAVA, "spring"))
def bad_sql(scene: Scene) -> None:
    """A consumer with a malformed SQL filter does not start."""
    error = refusal("the filter", lambda: scene.consumer(sql="total >"))
    expect(f"whether the error has code 23 ({error})", "CODE: 23" in error, True)


def dead_letters(scene: Scene) -> Member:
    """A consumer of the group's dead letters, once there are some."""
    scene.site.await_route(f"%DLQ%{scene.name}")
    return scene.consumer(topic=f"%DLQ%{scene.name}", group=f"{scene.name}-dead")


@scenario(is_slow=True)
def retry(scene: Scene) -> None:
    """A failed message comes again after 10 seconds, with its id, topic, tag and keys."""
    consumer = scene.consumer(answer=lambda it: "again" if it.body == "flaky" and not it.retries else "done", tags="t")
    receipt, _ = scene.producer().send(Draft("flaky", tag="t", keys=["k"], properties={"p": "v"}), Draft("fine", tag="t"))
    consumer.gets(["flaky", "flaky", "fine"])
    first, second = (it for it in consumer.got if it.body == "flaky")
    expect("the second delivery", (second.retries, second.id, second.topic), (1, receipt.id, scene.name))
    expect("its properties", [second.properties.get(it, "").strip() for it in ("TAGS", "KEYS", "p")], ["t", "k", "v"])
    if not 10_000 <= second.at_ms - first.at_ms < 25_000:
        raise RuntimeError(f"the retry came after {second.at_ms - first.at_ms} ms")


@scenario()
def dead(scene: Scene) -> None:
    """After `maxReconsumeTimes`, a message goes to `%DLQ%GROUP`."""
    consumer = scene.consumer(answer=lambda it: "again" if it.body == "poison" else "done", retries=2, retry_level=1)
    receipt, _ = scene.producer().send(Draft("poison", tag="t", keys=["k"]), "fine")
    consumer.gets(["poison"] * 3 + ["fine"])
    expect("counts", [it.retries for it in consumer.got if it.body == "poison"], [0, 1, 2])
    letter = dead_letters(scene).gets(["poison"])["poison"]
    expect("the letter", [letter.id, *(letter.properties.get(it, "").strip() for it in ("TAGS", "KEYS"))], [receipt.id, "t", "k"])
    if not scene.is_peer:
        expect("letters for Kafka", scene.walser.lab.values(f"dlq.{scene.name}"), ["poison"])


@scenario()
def ordered_dead(scene: Scene) -> None:
    """An ordered consumer gives a message up after `maxReconsumeTimes`, and goes on with the queue."""
    consumer = scene.consumer("ordered", lambda it: "again" if it.body == "poison" else "done", retries=2)
    scene.producer().send("poison", "next", queue=0)
    consumer.awaits(["next"])
    attempts = 4 if scene.bridge.client == "go" else 3
    expect("the first deliveries", consumer.bodies()[:attempts + 1], ["poison"] * attempts + ["next"])
    dead_letters(scene).gets(["poison"])


@scenario()
def small_queue(scene: Scene) -> None:
    """A new group reads a small queue from its start, also with `CONSUME_FROM_LAST_OFFSET`."""
    bodies = scene.producer().spread("old")
    scene.consumer(start="last").gets(bodies)


@scenario(on_peer=False)
def start(scene: Scene) -> None:
    """In a queue that has deleted records, a new group starts at the first message, at the end, or at a time."""
    producer = scene.producer()
    producer.spread("deleted")
    old = producer.spread("old")
    scene.walser.lab.walser("topic", "trim", scene.name, "--before", "1", "--yes")
    # The clients take a time in whole seconds.
    middle = (now_ms() // 1000 + 1) * 1000
    until("the next second", lambda: now_ms() > middle)
    newer = producer.spread("newer")
    first, last, timed = (scene.consumer(group=f"{scene.name}-{it}", start=it, start_ms=middle) for it in ("first", "last", "time"))
    rounds = itertools.count()

    def queues_at_the_end() -> int:
        producer.spread(f"live{next(rounds)}-")
        time.sleep(SILENCE_SECONDS)
        return len({it.queue for it in last.got})

    eventually("queues that the group at the end reads", queues_at_the_end, QUEUES)
    for member, bodies in ((first, old + newer), (timed, newer), (last, [])):
        member.awaits(bodies)
        found = sorted(it for it in member.bodies() if "live" not in it)
        expect(f"old messages from `{member.settings.start}`", found, sorted(bodies))
