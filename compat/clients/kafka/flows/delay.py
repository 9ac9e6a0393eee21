"""A client reads a topic with delayed records, whose hidden offsets it has to get past."""

import time
from collections.abc import Iterator

from clients.kafka.flows.context import Context
from clients.kafka.flows.records import Record

DAY_MS = 86_400_000
# librdkafka reports an error after ten responses without a record.
HIDDEN_BATCHES = 12


def after(delay_ms: int, value: bytes) -> Record:
    """A delayed record."""
    return Record(b"key", value, (("walser-deliver-after", b"%d" % delay_ms),))


def delay(ctx: Context) -> Iterator[None]:
    """A member reads a mixed batch, sits through batches that are all hidden, and gets what follows them."""
    client, row = ctx.adapter, "delay"
    topic = ctx.topic(row)
    ctx.known.create(topic, 1, {"delivery.delay": "true"})
    client.produce(topic, [after(0, b"first"), after(300, b"second"), after(DAY_MS, b"tomorrow")])
    member = client.member(topic, [topic], client.eager)
    try:
        ctx.read_by(member, 2, "the first delayed record")
        for _ in range(HIDDEN_BATCHES):
            ctx.known.write(topic, [after(DAY_MS, b"tomorrow")])
            time.sleep(0.1)
        ctx.known.write(topic, [after(0, b"third"), after(1000, b"fourth")])
        values = [record.value for record in ctx.read_by(member, 4, "the records after hidden ones")]
    finally:
        member.close()
    ctx.equal(row, "values", values, [b"first", b"second", b"third", b"fourth"])
    yield from ()
