"""Single rules of the protocol. On three nodes, a check sends through the first and receives through the last."""

import signal
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import confluent_kafka as kafka

from clients.rocketmq.lab import Lab, expect, now_ms, until
from clients.rocketmq.stub import COMMIT, ROLLBACK, SQL, TRANSACTION, Stub, bodies, ms

YEAR_MS = 365 * 86_400_000


def pair(lab: Lab, topic: str, partitions: int = 1, settings: dict[str, str] | None = None) -> tuple[Stub, Stub]:
    """A new topic with a producer and a consumer."""
    lab.create(topic, partitions, settings)
    first, last = (Stub(lab.addresses[at], topic.replace(".", "%")) for at in (0, -1))
    until("the route", lambda: all(it.call("QueryRoute", None).message_queues for it in (first, last)))
    return first, last


def leases(lab: Lab) -> None:
    """Message groups, repeated attempts, receipts, and what a crash leaves of them."""
    producer, consumer = pair(lab, "leases")
    for body in ("a1", "a2", "b1", "b2"):
        producer.send(body, message_group=body[0])
    heads = consumer.take(2, attempt_id="x")
    expect("the first of each group", bodies(heads), ["a1", "b1"])
    expect("a repeated attempt", consumer.take(2, attempt_id="x"), heads)
    moved = Stub(lab.addresses[0], "leases")
    moved.client = consumer.client
    expect("that attempt at the first node", moved.take(2, attempt_id="x"), heads)
    producer.ack(heads[1:])
    expired = consumer.take(1, invisible_duration=ms(1000))
    again = consumer.take(1)
    expect("the group that is not blocked", bodies(expired + again), ["b2", "b2"])
    consumer.ack(expired + again, 30000)
    handle = heads[0].system_properties.receipt_handle
    changed = consumer.call("ChangeInvisibleDuration", receipt_handle=handle, invisible_duration=ms(12 * 3_600_000))
    consumer.ack(heads[:1], 40013)
    for body in ("held", "retried"):
        producer.send(body)
    held, retried = consumer.take(2)
    due = now_ms() + 6000
    consumer.call("ChangeInvisibleDuration", receipt_handle=retried.system_properties.receipt_handle,
                  invisible_duration=ms(6000))
    lab.crash()
    consumer.ack([held])
    left = consumer.take(1)
    expect("after a crash", [(it.body, it.system_properties.delivery_attempt) for it in left], [(b"retried", 2)])
    expect("the retry has waited", now_ms() >= due - 2, True)
    consumer.call("AckMessage", entries=[{"receipt_handle": changed.receipt_handle}])
    expect("the rest", bodies(consumer.take(1) + consumer.poll()), ["a2"])


def renewal(lab: Lab) -> None:
    """A push consumer keeps a message until it leaves. By default, a message has 17 attempts."""
    lab.configure("renewal", {"share.record.lock.duration.ms": "6000"})
    other, consumer = pair(lab, "renewal")
    other.send("slow")
    consumer.take(1, auto_renew=True)
    expect("deliveries during the renewal", other.poll(long_polling_timeout=ms(8000)), [])
    consumer.call("NotifyClientTermination")
    for attempt in range(2, 18):
        system = other.take(1)[0].system_properties
        expect("attempt", system.delivery_attempt, attempt)
        other.call("ChangeInvisibleDuration", receipt_handle=system.receipt_handle)
    expect("dead letters", until("a dead letter", lambda: lab.values("dlq.renewal")), ["slow"])


def selection(lab: Lab) -> None:
    """Filters and priorities."""
    lab.configure("selection", {"rocketmq.consume.order": "priority"})
    producer, consumer = pair(lab, "selection", 4)
    for number in (1, 9, 0, 2):
        producer.send(str(number), properties={"n": str(number)}, tag=f"t{number}", priority=number)
    expect("by priority", bodies(consumer.take(4, batch_size=1)), ["9", "2", "1", "0"])
    for kind, expression, wanted in ((1, "t0 || t9", ["0", "9"]), (SQL, "n > 0 AND TAGS <> 't9'", ["1", "2"])):
        consumer.group, chosen = {"name": f"filter{kind}"}, {"type": kind, "expression": expression}
        got = consumer.take(2, filter_expression=chosen) + consumer.poll(filter_expression=chosen)
        expect(expression, sorted(bodies(got)), wanted)


def pulls(lab: Lab) -> None:
    """Pull and offsets, on a Kafka topic with a dot, a large batch and an aborted transaction."""
    other, consumer = pair(lab, "kafka.pulls")
    values = [str(number) for number in range(5000)]
    lab.produce("kafka.pulls", *values)
    producer = kafka.Producer(lab.kafka | {"transactional.id": "pulls"})
    producer.init_transactions()
    producer.begin_transaction()
    producer.produce("kafka.pulls", "aborted")
    producer.flush()
    producer.abort_transaction()
    last = other.send("last").offset
    offset, pulled = consumer.call("QueryOffset").offset, []
    while offset <= last:
        frames = consumer.call("PullMessage", offset=offset, batch_size=200, long_polling_timeout=ms(1000))
        pulled += bodies([frame.message for frame in frames[1:-1]])
        offset = frames[-1].next_offset
    expect("pulled", pulled, [*values, "last"])
    consumer.call("PullMessage", 40019, offset=offset + 9, batch_size=1)
    for policy, time_ms, wanted in ((1, 0, offset), (2, 1, 0), (2, now_ms() + 9000, offset)):
        expect("offset", consumer.call("QueryOffset", query_offset_policy=policy, timestamp=ms(time_ms)).offset, wanted)
    consumer.call("GetOffset", 40404)
    consumer.call("UpdateOffset", offset=7)
    expect("the stored offset", other.call("GetOffset").offset, 7)
    consumer.group = {"name": "receiver"}
    expect("received", bodies(consumer.take(len(pulled), batch_size=200)), pulled)


def hidden(lab: Lab) -> None:
    """Half messages and recalls outlive snapshots, retention and crashes. The first end of a transaction counts."""
    producer, other = pair(lab, "hidden", 1, {"segment.bytes": "1048576", "retention.bytes": "2000000"})
    far = producer.send("far", delivery_timestamp=ms(now_ms() + YEAR_MS))
    lab.produce("hidden", *["x" * 900_000] * 3, codec="none")
    paid, undone, waiting = (producer.send(it, message_type=TRANSACTION) for it in ("paid", "undone", "waiting"))
    due = now_ms() + 8000
    recalled, kept = (producer.send(it, delivery_timestamp=ms(due)) for it in ("recalled", "kept"))
    other.call("RecallMessage", 40000, recall_handle=kept.recall_handle + "0")
    other.call("RecallMessage", recall_handle=recalled.recall_handle)
    lab.produce("hidden", *["x" * 900_000] * 10, codec="none")
    until("retention around the waiting messages", lambda: len(lab.values("hidden")) < 6)
    other.end(paid, COMMIT)
    other.end(undone, ROLLBACK)
    lab.crash()
    producer.end(paid, COMMIT)
    producer.end(paid, ROLLBACK, 40008)
    producer.end(undone, COMMIT, 40008)
    producer.call("RecallMessage", recall_handle=far.recall_handle)
    until("the delayed message", lambda: now_ms() > due and "kept" in lab.values("hidden"))
    producer.call("RecallMessage", 40000, recall_handle=kept.recall_handle)
    expect("visible", [it for it in lab.values("hidden") if len(it) < 99], ["kept", "paid"])
    expect("the check", next(other.checks()).recover_orphaned_transaction_command.transaction_id, waiting.transaction_id)
    other.end(waiting, COMMIT)
    until("the committed message", lambda: "waiting" in lab.values("hidden"))
    expect("committed", lab.values("hidden").count("waiting"), 1)
    expect("whether the committed message is on a disk", is_on_disk(lab, "hidden", b"waiting"), True)
    lab.produce("hidden", *["x" * 900_000] * 4, codec="none")
    until("retention after the commit", lambda: not is_on_disk(lab, "hidden", b"waiting"))


def is_on_disk(lab: Lab, topic: str, body: bytes) -> bool:
    """Whether a segment of a replica has these bytes."""
    try:
        return any(body in it.read_bytes() for it in lab.work.glob(f"*/data/{topic}-*/*.log"))
    except FileNotFoundError:
        return True


def unresolved(lab: Lab) -> None:
    """After 15 checks a transaction is set aside, and a person can still send its message."""
    producer, checker = pair(lab, "undecided")
    sent, checks = producer.send("doubtful", message_type=TRANSACTION), checker.checks()
    for _ in range(15):
        expect("the check", next(checks).recover_orphaned_transaction_command.message.body, b"doubtful")
        checker.end(sent, 0)
        checker.call("Heartbeat")
    until("the end of the checks", lambda: "set aside" in events(lab, sent.message_id))
    expect("checks", events(lab, sent.message_id).count("checked"), 15)
    producer.end(sent, COMMIT, 40008)
    lab.walser("dlq", "redrive", "dlq.unresolved.undecided")
    expect("after the redrive", bodies(checker.take(1)), ["doubtful"])


def resets(lab: Lab) -> None:
    """A reset or a deletion holds at once, for a consumer that stays, on whichever node leads."""
    producer, consumer = pair(lab, "resets", 3)
    for body in "abc":
        producer.send(body, message_group=body)
    consumer.ack(consumer.take(3))
    until("the group is known", lambda: lab.walser("group", "describe", "resets")[0])
    for _ in range(3):
        producer.send("skipped")
    lab.walser("group", "seek", "--yes", "resets", "resets", "--to", "end")
    producer.send("wanted")
    expect("after a reset", bodies(consumer.take(1) + consumer.poll()), ["wanted"])
    lab.walser("group", "delete", "--yes", "resets")
    expect("after a deletion", len(consumer.take(7) + consumer.poll()), 7)
    until("the lag of the new group", lambda: [it["lag"] for it in lab.walser("group", "lag")[0]] == [7])
    lab.walser("topic", "delete", "--yes", "resets")
    pair(lab, "resets")[0].send("new")
    expect("in a new topic", bodies(consumer.take(1)), ["new"])
    until("the lag in the new topic", lambda: [it["lag"] for it in lab.walser("group", "lag")[0]] == [1])
    for group in ("shop_eu", "shop%eu"):
        consumer.group = {"name": group}
        handle = consumer.take(1)[0].system_properties.receipt_handle
        consumer.call("ForwardMessageToDeadLetterQueue", receipt_handle=handle)
        name = f"dlq.{group.replace('%', '.')}"
        until(name, partial(lab.walser, "topic", "consume", name))


def trims(lab: Lab) -> None:
    """A consumer gets no message that a trim has deleted, also if the leader has read it ahead."""
    producer, consumer = pair(lab, "trims")
    for body in "abcd":
        producer.send(body)
    consumer.ack(consumer.take(1, batch_size=1))
    lab.walser("topic", "trim", "trims", "--before", "3", "--yes")
    expect("after the trim", bodies(consumer.take(1) + consumer.poll()), ["d"])


def events(lab: Lab, message_id: str) -> list[str]:
    """The trace of a message."""
    time.sleep(0.2)
    return [row["event"] for rows in lab.walser("message", "trace", message_id) for row in rows]


def search(lab: Lab) -> None:
    """`walser message`, and the group's lag."""
    producer, consumer = pair(lab, "search", 3)
    sent = producer.send("wanted", keys=["order-7", "user-1"], tag="paid")
    lab.produce("search", "kafka")
    messages = {it.body: it for it in consumer.take(2)}
    consumer.ack([messages[b"wanted"]])
    derived = messages[b"kafka"].system_properties.message_id
    for options, wanted in {"--key user-1": ["wanted"], f"--id {sent.message_id}": ["wanted"], "--tag paid": ["wanted"],
                            f"--id {derived}": ["kafka"], "--key k --from 1h": ["kafka"], "--until 1h": []}.items():
        expect(options, [it["value"] for it in lab.walser("message", "find", "search", *options.split())], wanted)
    until("the trace", lambda: events(lab, sent.message_id) == ["stored", "delivered", "acknowledged"])
    until("the lag", lambda: "'lag': 1" in str(lab.walser("group", "describe", "search")))


def refusals(lab: Lab) -> None:
    """Bad input gets its own code and stores nothing. The largest message fits a topic that a route has created."""
    client = Stub(lab.addresses[0], "refusals")
    client.send("x", 40402)
    address = client.call("QueryRoute").message_queues[0].broker.endpoints.addresses[0]
    expect("the address in the route", (address.host, address.port), ("behind.nat.invalid", 1234))
    client.send("", 41302)
    client.send("x" * (4 << 20) + "x", 41301)
    client.send("x", 40007, {"walser-held": "1"})
    client.send("x", 43101, {"p": "v" * 20_000})
    client.send("x", 40000, keys=[""] * 100_000)
    client.send("x", 40014, message_group="g", message_type=TRANSACTION)
    client.send("x", 40012, delivery_timestamp=ms(now_ms() + 2 * YEAR_MS))
    client.send("x", 40020, lite_topic="x" * 65)
    client.send("x", 40014, lite_topic="lite", priority=1)
    client.call("SyncLiteSubscription", 40020, lite_topic_set=[""])
    client.call("SyncLiteSubscription", 42902, lite_topic_set=[str(it) for it in range(2001)])
    client.call("ReceiveMessage", 40011, batch_size=1)
    client.call("ReceiveMessage", 40010, auto_renew=True, filter_expression={"type": SQL, "expression": "(" * 4000})
    for name in ("__consumer_offsets", "", "a b", "%%"):
        client.call("QueryRoute", 40002, topic={"name": name})
    client.end(client.send("y" * (4 << 20)), COMMIT, 40008)
    expect("sizes", [len(it.body) for it in client.take(1) + client.poll()], [4 << 20])
    for handle in ("", "0-0-0-0", f"0-{2**63 - 1}-1-1"):
        client.call("AckMessage", 40013, entries=[{"receipt_handle": handle}])
        client.call("ChangeInvisibleDuration", 40013, receipt_handle=handle)
    pair(lab, "compacted", 1, {"cleanup.policy": "compact"})[0].send("x", 40014, message_type=TRANSACTION)


def together(lab: Lab) -> None:
    """Messages that arrive at once get their own offsets, and one that is refused takes no other with it."""
    senders = pair(lab, "together", 1, {"max.message.bytes": "2000"})

    def send(number: int) -> tuple[int, str] | None:
        sender, body = senders[number % 2], str(number).ljust(200)
        if number % 50:
            return sender.send(body).offset, body
        sender.send(body * 10, 41301)
        return None

    with ThreadPoolExecutor(64) as pool:
        answers = pool.map(send, range(1000))
        # The calls pile up while the nodes stand still.
        for action in (signal.SIGSTOP, signal.SIGCONT) * 3:
            for node in lab.nodes:
                node.process.send_signal(action)
            time.sleep(0.05)
        sent = sorted(filter(None, answers))
    expect("offsets and bodies", [(it.offset(), it.value().decode()) for it in lab.consume("together")], sent)


ALL = [together, leases, renewal, selection, pulls, hidden, unresolved, resets, trims, search, refusals]
