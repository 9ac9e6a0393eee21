"""The producer and the consumer of Apache Kafka's system tests, which report every record with its offset."""

from collections.abc import Iterator

from clients.kafka.flows.context import Context

COUNT = 1000


def verifiable(ctx: Context) -> Iterator[None]:
    """With both group protocols, the consumer must find each acknowledged record at its offset."""
    row = "verifiable"
    if not ctx.has(row):
        return
    topic = ctx.topic(row)
    ctx.known.create(topic)
    acknowledged = ctx.adapter.verifiable_write(topic, COUNT)
    ctx.no_differences(row, "acknowledged", acknowledged ^ {(n, str(n)) for n in range(COUNT)})
    for protocol in ("classic", "consumer"):
        group = ctx.topic(f"{row}-{protocol}")
        read = ctx.adapter.verifiable_read(group, protocol, topic, COUNT)
        ctx.no_differences(row, f"read, {protocol}", read ^ acknowledged)
        ctx.equal(row, f"committed, {protocol}", ctx.known.committed(group, topic), COUNT)
    yield from ()
