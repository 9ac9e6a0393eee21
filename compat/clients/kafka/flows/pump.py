"""An idempotent producer has several requests in flight while the broker restarts, and while it is killed.

The flow yields three times: for the restart, for other flows, and for the kill. Afterwards `flows.known` reads the
partition, which must hold every record once, in the order in which the client got them.
"""

from clients.kafka.flows import batches, records
from clients.kafka.flows.adapter import wait_for
from clients.kafka.flows.context import numbered

RECORDS_MORE = 20


def _running(ctx, name):
    topic = ctx.new_topic(name)
    if not ctx.adapter.creates_topics:
        ctx.known.create(topic)
    return topic, ctx.adapter.pump(topic)


def _wait_end(ctx, topic, pump, what):
    """Waits until the log has grown by some records, or the pump has failed."""
    end = ctx.known.ends(topic)[1]
    wait_for(lambda: pump.failure or ctx.known.ends(topic)[1] >= end + RECORDS_MORE, what)


def _check(ctx, row, topic, pump):
    written = pump.stop()
    ctx.no_differences(row, "what the log holds", records.compare(numbered(0, written), ctx.known.read(topic)))
    ctx.check(row, all(idempotent for _, idempotent in ctx.at_leader(batches.headers, topic)),
              "not all of it was written idempotently")


def _through(ctx, row):
    """Runs one pump while the broker stops and starts again."""
    if not ctx.has(row):
        yield
        return
    topic, running = _running(ctx, row)
    try:
        _wait_end(ctx, topic, running, "records before the broker stops")
        yield
        _wait_end(ctx, topic, running, "records after the broker has started again")
    except BaseException:
        running.abandon()
        raise
    _check(ctx, row, topic, running)


def pump(ctx):
    """One pump for the restart and one for the kill."""
    yield from _through(ctx, "pump-restart")
    yield
    yield from _through(ctx, "pump-kill")
