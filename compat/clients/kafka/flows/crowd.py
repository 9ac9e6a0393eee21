"""A broker with thousands of topics: the client lists them all, and writes and reads one.

The session starts this second broker and creates its topics. All clients share it.
"""

from clients.kafka.flows import records, table
from clients.kafka.flows.context import numbered

TOPICS = 5000
PREFIX = "crowd."


def names():
    """The names of the topics."""
    return [f"{PREFIX}{n:04}" for n in range(TOPICS)]


def crowd(ctx):
    """Runs after the restart, when all topics exist."""
    yield
    if not ctx.has("crowd"):
        return
    client = ctx.open(ctx.crowd, PREFIX)
    try:
        counts = client.partition_counts()
        missing = [name for name in names() if counts.get(name) != 1]
        ctx.check("crowd", not missing, f"{len(missing)} of {TOPICS} topics not listed, {missing[:2]}")
        mine = names()[(list(table.CLIENTS).index(ctx.client) + 1) * 41]
        written = numbered(0, 20)
        client.produce(mine, written)
        ctx.no_differences("crowd", mine, records.compare(written, client.read(mine, len(written))))
    finally:
        client.close()
