"""A consumer reads up to damaged records, and another one starts after them.

The flow flips a bit in the middle one of three batches while the broker is stopped. After the next start the broker
quarantines the batch, and a fetch that reaches it gets CORRUPT_MESSAGE.
"""

import re
import struct

from clients.kafka.flows import records
from clients.kafka.flows.adapter import ClientError, wait_for
from clients.kafka.flows.context import numbered
from clients.kafka.flows.known import Known

COUNT = 20
# The broker's log message about the batch.
RANGE = re.compile(r"damaged records are quarantined.* first_offset=(\d+) end_offset=(\d+)")


def _flip(segment, offset):
    """Flips a bit in the middle of the batch with this base offset."""
    data = bytearray(segment.read_bytes())
    at = 0
    while at + 12 <= len(data):
        base, length = struct.unpack_from(">qi", data, at)
        if base == offset:
            data[at + 12 + length // 2] ^= 4
            segment.write_bytes(data)
            return
        if length <= 0:
            break
        at += 12 + length
    raise AssertionError(f"no batch begins at {offset} in {segment}")


def damage(ctx):
    """Reads from the start to the error, then from the end of the range, also in a group whose offset is set there."""
    broker = ctx.own_broker("damage")
    try:
        _read(ctx, broker)
    finally:
        broker.kill()
    return
    yield


def _read(ctx, broker):
    broker.start()
    topic, written = ctx.topic("damaged"), numbered(0, 3 * COUNT)
    known = Known(broker.bootstrap)
    known.create(topic)
    for n in range(0, len(written), COUNT):
        known.write(topic, written[n:n + COUNT])
    broker.stop()
    _flip(broker.data / f"{topic}-0" / "00000000000000000000.log", COUNT)
    # Scrub at once instead of once a week.
    broker.settings["log.scrub.interval.ms"] = "1"
    broker.start()
    wait_for(lambda: RANGE.search(broker.tail()), "the damage to be found")
    end = int(RANGE.search(broker.tail()).group(2))
    client = ctx.open(broker.bootstrap, ctx.topic(""))
    try:
        if ctx.has("damaged"):
            try:
                got = client.read(topic, len(written))
                shown = f"nothing, and {len(got)} records"
            except ClientError as error:
                shown = str(error)
            says = client.damaged_says.format(topic=topic, offset=COUNT)
            ctx.check("damaged", says in shown, f"the client shows {shown!r}, which has no {says!r}")
        if ctx.has("damaged-seek"):
            got = client.read(topic, len(written) - end, offset=end)
            ctx.no_differences("damaged-seek", "after the range",
                               records.compare(written[end:], got, first_offset=end))
            # An operator does this for a group that is stuck at the damage.
            if ctx.has("commit-restart"):
                group = ctx.topic("damaged")
                known.commit(group, topic, end)
                got = client.group_read(group, topic, len(written) - end)
                ctx.no_differences("damaged-seek", "in a group",
                                   records.compare(written[end:], got, first_offset=end))
    finally:
        client.close()
