"""Producers."""

import random
import time
from collections import Counter

from clients.remoting.bridge import Delivery, Draft, now_ms
from clients.remoting.scene import JAVA, QUEUES, Scene, numbered, refusal, scenario
from harness.lab import expect

LEVEL_SECONDS = (1, 5, 10, 30)
# On a busy machine a message is late, but never by as much as it takes to reach the next level.
LATE_MS = 4000
# Apache's timers have a precision of one second, and round down.
PEER_EARLY_MS = 1000


@scenario()
def sync(scene: Scene) -> None:
    """Synchronous sends keep the id, tag, keys, properties and bytes, and name their queue and offset."""
    properties = {"city": "Zürich 苏黎世", "quoted": '"a" \\ = {b}'}
    bodies = [*numbered("sync", 7), bytes(range(256)).decode(errors="surrogateescape")]
    drafts = [Draft(body, tag="paid", keys=["order-7", "user-3"], properties=properties) for body in bodies]
    receipts = scene.producer().send(*drafts)
    got = scene.consumer().gets(bodies)
    expect("queues in use", {it.queue for it in receipts}, set(range(QUEUES)))
    for body, receipt in zip(bodies, receipts, strict=True):
        found = got[body]
        expect("id, topic, queue and offset", (found.id, found.topic, found.queue, found.offset),
               (receipt.id, scene.name, receipt.queue, receipt.offset))
        expect("properties", {name: found.properties.get(name) for name in properties}, properties)
        expect("tag and keys", (found.properties.get("TAGS"), found.properties.get("KEYS", "").split()), ("paid", drafts[0].keys))


@scenario()
def asynchronous(scene: Scene) -> None:
    """Asynchronous sends each get their own result."""
    bodies = numbered("async", 100)
    receipts = scene.producer().send(*bodies, mode="async")
    got = scene.consumer().gets(bodies)
    expect("ids and places", sorted((it.id, it.queue, it.offset) for it in got.values()),
           sorted((it.id, it.queue, it.offset) for it in receipts))


@scenario()
def oneway(scene: Scene) -> None:
    """One-way sends arrive. Walser also keeps their order."""
    bodies = numbered("oneway", 50)
    scene.producer().send(*bodies, mode="oneway", queue=1)
    got = scene.consumer().gets(bodies)
    if not scene.is_peer:
        expect("the order", sorted(got, key=lambda it: got[it].offset), bodies)


@scenario()
def batch(scene: Scene) -> None:
    """A batch is stored in one queue, in order, with the keys of each message."""
    bodies = numbered("batch", 20)
    receipt, = scene.producer().send(*(Draft(it, tag="t", keys=[f"key-{it}"]) for it in bodies), mode="batch")
    got = scene.consumer().gets(bodies)
    expect("places", [(got[it].queue, got[it].offset) for it in bodies], [(receipt.queue, receipt.offset + it) for it in range(20)])
    expect("tags and keys", [(got[it].properties.get("TAGS"), got[it].properties.get("KEYS", "").strip()) for it in bodies],
           [("t", f"key-{it}") for it in bodies])
    expect("different ids", len({it.id for it in got.values()}), len(bodies))
    expect("offset ids", len(receipt.offset_id.split(",")), len(bodies))
    if scene.bridge.client != "go":
        expect("ids", [got[it].id for it in bodies], receipt.id.split(","))


@scenario()
def selector(scene: Scene) -> None:
    """A queue selector chooses the queue."""
    producer = scene.producer()
    bodies = producer.spread("first") + producer.spread("second")
    got = scene.consumer().gets(bodies)
    expect("places", [(got[it].offset, got[it].queue) for it in bodies], [divmod(it, QUEUES) for it in range(len(bodies))])


@scenario(queues=0)
def new_topic(scene: Scene) -> None:
    """The first send creates a topic with 4 queues, which takes a body of almost 4 MiB."""
    large = random.Random(1).randbytes((4 << 20) - 20_000).decode(errors="surrogateescape")
    producer = scene.producer()
    producer.send("first")
    scene.site.await_route(scene.name)
    producer.send(large)
    bodies = ["first", large, *producer.spread("queue")]
    expect("queues", {it.queue for it in scene.consumer().gets(bodies).values()}, set(range(4)))


@scenario()
def compression(scene: Scene) -> None:
    """Bodies in zlib, LZ4 and zstd arrive plain, on Walser also for Kafka clients. Go has only zlib."""
    bodies = [f"{codec} " * 20_000 for codec in (["ZLIB"] if scene.bridge.client == "go" else ["ZLIB", "LZ4", "ZSTD"])]
    for body in bodies:
        scene.producer(codec=body.split()[0]).send(body)
    scene.consumer().gets(bodies)
    if not scene.is_peer:
        expect("whether Kafka reads the plain bodies", scene.walser.lab.values(scene.name) == sorted(bodies), True)


@scenario(is_slow=True)
def levels(scene: Scene) -> None:
    """All 18 delay levels are accepted. The first four arrive on time, and the others not before them."""
    consumer, producer, spans = scene.consumer(), scene.producer(), {}
    consumer.awaits(warm := producer.spread("warm"))
    for level in range(1, 19):
        before = now_ms()
        receipt, = producer.send(Draft(f"level{level}", level=level))
        spans[f"level{level}"] = before, now_ms(), receipt.id
    due = dict(zip(spans, LEVEL_SECONDS, strict=False))
    got = consumer.gets([*warm, *due])
    for body, seconds in due.items():
        before, after, sent_id = spans[body]
        expect(f"the id of {body}", got[body].id, sent_id)
        if not before <= got[body].at_ms - seconds * 1000 <= after + LATE_MS * (1 + seconds // 10):
            raise RuntimeError(f"{body} came after {got[body].at_ms - before} ms instead of {seconds} s")


@scenario()
def timers(scene: Scene) -> None:
    """A timer delivers at its time, also behind a later one. A time in the past means now."""
    consumer, producer = scene.consumer(), scene.producer()
    consumer.awaits(warm := producer.spread("warm"))
    now = now_ms()
    times = {"tomorrow": now + 86_400_000, "later": now + 6500, "sooner": now + 4250, "past": now - 60_000}
    producer.send(*(Draft(body, due_ms=due) for body, due in times.items()))
    sent = now_ms()
    got = consumer.gets([*warm, "later", "sooner", "past"])
    for body in ("later", "sooner"):
        if not times[body] - PEER_EARLY_MS * scene.is_peer <= got[body].at_ms <= max(sent, times[body]) + LATE_MS:
            raise RuntimeError(f"`{body}` came {got[body].at_ms - times[body]} ms after its time")


@scenario(clients=("java5",))
def recall(scene: Scene) -> None:
    """A recalled timer is never delivered. A message that is due cannot be recalled."""
    def take_back(handle: str) -> str:
        return str(scene.bridge.call("recall", name=producer.settings.name, words=[scene.name, handle]))

    consumer, producer = scene.consumer(), scene.producer()
    producer.send("warm")
    due = now_ms() + 8000
    recalled, kept = producer.send(Draft("recalled", due_ms=due), Draft("kept", due_ms=due + 1000))
    expect("the id of the recalled message", take_back(recalled.handle), recalled.id)
    consumer.gets(["warm", "kept"])
    refusal("a late recall", lambda: take_back(kept.handle))


@scenario()
def transactions(scene: Scene) -> None:
    """Only committed messages arrive. The broker asks about an open transaction until it gets a verdict."""
    # The answer of the local transaction, and those of the checks.
    plans = {"paid": ["commit"], "declined": ["rollback"], "checked": ["unknown", "commit"], "cancelled": ["unknown", "rollback"],
             "slow": ["unknown", "unknown", "unknown", "commit"]}
    checks: Counter[str] = Counter()
    verdicts: dict[str, int] = {}

    def decide(step: str, message: Delivery) -> str:
        checks[message.body] += step == "check"
        plan = plans[message.body]
        answer = plan[min(checks[message.body], len(plan) - 1)]
        if answer == "commit":
            verdicts.setdefault(message.body, now_ms())
        return answer

    consumer, producer = scene.consumer(), scene.start("transactional", decide)
    ids = dict(zip(plans, (it.id for it in producer.send(*plans, mode="transaction")), strict=True))
    producer.awaits(["cancelled"])
    committed = ["paid", "checked", "slow"]
    got = consumer.awaits(committed)
    time.sleep(2)
    asked = checks.total()
    time.sleep(3)
    expect("checks after the verdicts", checks.total() - asked, 0)
    expect("messages", set(consumer.bodies()), set(committed))
    expect("messages before their commit", [it for it in committed if got[it].at_ms < verdicts[it]], [])
    expect("ids", [got[it].id for it in committed], [ids[it] for it in committed])
    # Java's client gives a message its transaction id only with this property.
    expect("TRAN_MSG", {got[it].properties.get("TRAN_MSG") for it in committed}, {"true"})
    if not scene.is_peer:
        consumer.gets(committed)


@scenario(is_slow=True)
def heir(scene: Scene) -> None:
    """When the sender is gone, another producer of its group gets the check. One of another group does not."""
    consumer = scene.consumer()
    stranger = scene.start("transactional", lambda *_: "rollback", group=f"{scene.name}-other")
    stranger.send("of the stranger", mode="transaction")
    sender = scene.start("transactional", lambda *_: "unknown")
    sender.send("orphan", mode="transaction")
    sender.stop()
    time.sleep(2)
    successor = scene.start("transactional", lambda *_: "commit")
    # A client connects to a broker only once it has used a topic there.
    successor.send("of the heir", mode="transaction")
    successor.awaits(["orphan"])
    consumer.awaits(["orphan", "of the heir"])
    expect("whether another group was asked", "orphan" in stranger.bodies(), False)
    expect("messages", set(consumer.bodies()), {"orphan", "of the heir"})


@scenario()
def request(scene: Scene) -> None:
    """Each request gets its own reply. Spring uses the callback, because its synchronous call does not wait."""
    replier, producer = scene.consumer("replier", lambda it: it.body.upper()), scene.producer()
    replier.awaits(producer.spread("warm"))
    if scene.is_peer:
        # Apache knows a requester only after its first heartbeat.
        time.sleep(2.5)
        producer.insists("known", mode="request")
    bodies = numbered("question", 6)
    expect("replies", [it.reply for it in producer.send(*bodies, mode="request")], [it.upper() for it in bodies])


@scenario(clients=JAVA)
def refused(scene: Scene) -> None:
    """A timer of two years, and properties of 40,000 bytes, are refused. The producer goes on."""
    producer = scene.producer()
    refusal("a timer of two years", lambda: producer.send(Draft("far", due_ms=now_ms() + 730 * 86_400_000)))
    refusal("a large property", lambda: producer.send(Draft("wide", properties={"p": "x" * 40_000})))
    producer.send("fine")
    scene.consumer().gets(["fine"])
