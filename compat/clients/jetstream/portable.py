"""Streams, consumers and stores with nats-py. nats-server passes these checks too."""

import random
from typing import Any

from nats.js.api import ConsumerConfig
from nats.js.errors import KeyNotFoundError, KeyWrongLastSequenceError, ObjectNotFoundError

from clients.jetstream.scene import WRONG_LAST_SEQUENCE, Scene, error_code, fetch, fetch_available, sequences
from harness.lab import PATIENCE_SECONDS, expect


async def raises(error: type[Exception], call: Any) -> bool:
    """Whether a call ends with this error."""
    try:
        await call
    except error:
        return True
    return False


async def conditions(scene: Scene) -> None:
    """A repeated id gets the first sequence, and a publish with a wrong expectation stores nothing."""
    await scene.add_stream()
    subject = f"{scene.name}.a"
    acks = [await scene.js.publish(subject, b"", headers={"Nats-Msg-Id": id_}) for id_ in ("x", "y", "x")]
    expect("sequences and duplicates", [(ack.seq, bool(ack.duplicate)) for ack in acks], [(1, False), (2, False), (1, True)])

    for header in ("Nats-Expected-Last-Sequence", "Nats-Expected-Last-Subject-Sequence"):
        expect(header, await error_code(scene.js.publish(subject, b"", headers={header: "1"})), WRONG_LAST_SEQUENCE)
    expect("the next sequence", (await scene.js.publish(subject, b"", headers={"Nats-Expected-Last-Sequence": "2"})).seq, 3)


async def key_value(scene: Scene) -> None:
    """Put, create, update, history and delete, and a watcher that sees the last value and then each change."""
    bucket = await scene.js.create_key_value(bucket=scene.name, history=3, replicas=len(scene.ports))
    expect("the revision of a create", await bucket.create("colour", b"red"), 1)
    expect("a second create fails", await raises(KeyWrongLastSequenceError, bucket.create("colour", b"pink")), True)
    expect("the revision of an update", await bucket.update("colour", b"green", last=1), 2)
    expect("a stale update fails", await raises(KeyWrongLastSequenceError, bucket.update("colour", b"pink", last=1)), True)
    expect("the revisions of puts", [await bucket.put("colour", value) for value in (b"blue", b"grey")], [3, 4])
    expect("the history", [entry.value for entry in await bucket.history("colour")], [b"green", b"blue", b"grey"])

    watcher = await bucket.watchall()
    expect("the initial value", (await watcher.updates(PATIENCE_SECONDS)).revision, 4)
    expect("the end of the initial values", await watcher.updates(PATIENCE_SECONDS), None)
    await bucket.put("size", b"9")
    await bucket.delete("colour")
    changes = [await watcher.updates(PATIENCE_SECONDS) for _ in range(2)]
    expect("the changes", [(entry.key, entry.operation) for entry in changes], [("size", None), ("colour", "DEL")])

    expect("a deleted key is missing", await raises(KeyNotFoundError, bucket.get("colour")), True)
    expect("the keys", await bucket.keys(), ["size"])
    expect("the revision of a create after a delete", await bucket.create("colour", b"red"), 7)
    await bucket.purge("colour")
    expect("the history after a purge", [entry.operation for entry in await bucket.history("colour")], ["PURGE"])


async def objects(scene: Scene) -> None:
    """An object of many chunks comes back whole. Replacing or deleting it removes its chunks."""
    store = await scene.js.create_object_store(scene.name, replicas=len(scene.ports))
    large = random.Random(1).randbytes(3_000_000)
    await store.put("report", large)
    expect("the object is whole", (await store.get("report")).data == large, True)

    await store.put("report", b"short")
    expect("the replaced object", (await store.get("report")).data, b"short")
    expect("the list", [(info.name, info.size) for info in await store.list()], [("report", 5)])
    expect("one chunk and its description", (await scene.js.stream_info(f"OBJ_{scene.name}")).state.messages, 2)

    await store.delete("report")
    expect("a deleted object is missing", await raises(ObjectNotFoundError, store.get("report")), True)


async def pull(scene: Scene) -> None:
    """A filtered consumer gets a message again after a nak and after `ack_wait`, but not after an ack or a term."""
    await scene.add_stream()
    await scene.publish("abaaa")
    subscription = await scene.js.pull_subscribe(f"{scene.name}.a", scene.name, config=ConsumerConfig(ack_wait=3))
    messages = await fetch(subscription, 4)
    expect("the sequences", sequences(messages), [1, 3, 4, 5])
    expect("the pending counts", [message.metadata.num_pending for message in messages], [3, 2, 1, 0])

    await messages[0].ack_sync(PATIENCE_SECONDS)
    await messages[1].term()
    await messages[2].nak()
    again = await fetch(subscription, 1)
    await again[0].ack_sync(PATIENCE_SECONDS)
    again += await fetch(subscription, 1)
    await again[1].ack_sync(PATIENCE_SECONDS)
    expect("the redeliveries", sorted(sequences(again)), [4, 5])
    expect("their counts", [message.metadata.num_delivered for message in again], [2, 2])

    expect("further messages", await fetch_available(subscription), [])
    info = await subscription.consumer_info()
    expect("pending messages and acknowledgements", (info.num_pending, info.num_ack_pending), (0, 0))


async def push(scene: Scene) -> None:
    """A durable and an ordered consumer get old and new messages in order, with their subjects."""
    await scene.add_stream()
    await scene.publish("ab")
    durable = await scene.js.subscribe(f"{scene.name}.>", durable=scene.name, manual_ack=True)
    ordered = await scene.js.subscribe(f"{scene.name}.>", ordered_consumer=True)
    await scene.publish("c")

    for subscription in (ordered, durable):
        messages = [await subscription.next_msg(PATIENCE_SECONDS) for _ in range(3)]
        expect("the subjects", [message.subject for message in messages], [f"{scene.name}.{token}" for token in "abc"])
    for message in messages:
        await message.ack_sync(PATIENCE_SECONDS)
    expect("the acknowledged sequence", (await durable.consumer_info()).ack_floor.stream_seq, 3)


async def raised_limits(scene: Scene) -> None:
    """Raising a limit brings back no message that the limit has removed."""
    config = (await scene.add_stream(max_msgs=4, max_msgs_per_subject=2)).config
    await scene.publish("xyzbaaab")
    kept = await scene.stored()
    expect("the messages within the limits", kept, [4, 6, 7, 8])

    await scene.js.update_stream(config, max_msgs=100, max_msgs_per_subject=100)
    expect("the messages after the update", await scene.stored(), kept)
    subscription = await scene.js.pull_subscribe(f"{scene.name}.>", scene.name)
    expect("what a new consumer gets", sequences(await fetch(subscription, len(kept))), kept)


async def bad_json(scene: Scene) -> None:
    """A request that is no JSON, or has a wrong type, gets an error and changes nothing."""
    await scene.add_stream()
    await scene.publish("ab")
    wrong_types = b'{"name": 1, "seq": "1", "keep": [], "config": 1, "stream_name": 1}'
    for verb in ("STREAM.CREATE", "STREAM.UPDATE", "STREAM.PURGE", "STREAM.MSG.GET", "STREAM.MSG.DELETE", "CONSUMER.CREATE"):
        for body in (b"{", b"[1]", b"\xff\x00", b'{"seq": 1', b"[" * 100_000, wrong_types):
            answer = await scene.api(f"{verb}.{scene.name}", body)
            expect(f"the status of {verb} with {body!r:.40}", answer.get("error", {}).get("code"), 400)
    expect("the messages", await scene.stored(), [1, 2])
    expect("the consumers", await scene.js.consumers_info(scene.name), [])
