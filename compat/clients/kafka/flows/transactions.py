"""Transactions: commit, abort, a fenced producer, offsets in a transaction, and a reader of committed records.

The client under test plays one side and `flows.known` the other, so a red cell names the side that failed.
"""

import time
from collections.abc import Iterator
from contextlib import closing

from clients.kafka.flows import records
from clients.kafka.flows.adapter import ClientError, Transactional, wait_for
from clients.kafka.flows.context import Context, numbered
from clients.kafka.flows.records import Got, Record

COUNT = 10
# The version of the request decides which of the two a producer gets.
FENCED = ("PRODUCER_FENCED", "INVALID_PRODUCER_EPOCH")
# Several fetches, in which a reader would get records that it must not see.
HELD_SECONDS = 1.5


def _lots(count: int) -> list[list[Record]]:
    return [numbered(n * COUNT, COUNT) for n in range(count)]


def _topic(ctx: Context, name: str) -> str:
    topic: str = ctx.topic(name)
    ctx.known.create(topic)
    return topic


def _begin(producer: Transactional, topics: list[str], written: list[Record]) -> None:
    producer.begin()
    for topic in topics:
        producer.send(topic, written)


def _same(ctx: Context, row: str, what: str, want: list[Record], got: list[Got]) -> None:
    """Compares records and their order. Markers take offsets too, so offsets are not compared."""
    ctx.no_differences(row, what, records.compare(want, [read._replace(offset=n) for n, read in enumerate(got)]))


def _committed(ctx: Context, row: str, topic: str, want: list[Record]) -> None:
    """Checks what is committed. The broker writes the markers after it has answered the producer."""
    wait_for(lambda: ctx.known.stable(topic) == ctx.known.ends(topic)[1], "the end of all transactions")
    _same(ctx, row, "committed", want, ctx.known.read(topic))


def _commit_and_abort(ctx: Context) -> None:
    topics = [_topic(ctx, f"txn-{n}") for n in range(ctx.adapter.transaction_topics)]
    first, aborted, last = _lots(3)
    with closing(ctx.adapter.transactional(ctx.topic("txn"))) as producer:
        _begin(producer, topics, first)
        for topic in topics:
            ctx.equal("txn-commit", "last stable offset before the commit", ctx.known.stable(topic), 0)
        producer.end(True)
        for topic in topics:
            _committed(ctx, "txn-commit", topic, first)
        for written, commit in ((aborted, False), (last, True)):
            _begin(producer, topics, written)
            producer.end(commit)
    for topic in topics:
        _committed(ctx, "txn-abort", topic, first + last)
        _same(ctx, "txn-abort", "uncommitted", first + aborted + last, ctx.known.read(topic, "read_uncommitted"))


def _fenced(ctx: Context) -> None:
    row = "txn-fenced"
    topic = _topic(ctx, row)
    lost, kept = _lots(2)
    with closing(ctx.adapter.transactional(topic)) as old:
        _begin(old, [topic], lost)
        with closing(ctx.adapter.transactional(topic)) as new:
            _begin(new, [topic], kept)
            try:
                old.end(True)
                ctx.check(row, False, "the replaced producer could commit")
            except ClientError as error:
                if error.code not in FENCED:
                    raise
            new.end(True)
    _committed(ctx, row, topic, kept)


def _offsets(ctx: Context) -> None:
    """Copies a topic in three lives. The second one aborts, so the third must get the same records."""
    row = "txn-offsets"
    source, target, group = _topic(ctx, "txn-source"), _topic(ctx, "txn-target"), ctx.topic(row)
    written = numbered(0, 2 * COUNT)
    ctx.known.write(source, written)
    done = 0
    for commit in (True, False, True):
        with closing(ctx.adapter.transactional(group, group, source)) as copier:
            copier.begin()
            got = copier.consume(COUNT)
            ctx.no_differences(row, "consumed", records.compare(written[done:done + COUNT], got, first_offset=done))
            copier.send(target, [Record(read.key, read.value) for read in got])
            copier.end(commit)
        done += COUNT if commit else 0
        ctx.equal(row, "the group's offset", ctx.known.committed(group, source), done)
    _committed(ctx, row, target, written)


def transactions(ctx: Context) -> Iterator[None]:
    """The client writes."""
    for row, part in (("txn-commit", _commit_and_abort), ("txn-fenced", _fenced), ("txn-offsets", _offsets)):
        if ctx.has(row):
            part(ctx)
    yield from ()


def read_committed(ctx: Context) -> Iterator[None]:
    """The client reads. It skips aborted records, and an open transaction holds back all records after its first."""
    row = "read-committed"
    if not ctx.has(row):
        return
    topic = _topic(ctx, row)
    first, aborted, second, pending, plain = _lots(5)
    with closing(ctx.known.transactional(topic)) as producer:
        for written, commit in ((first, True), (aborted, False), (second, True)):
            _begin(producer, [topic], written)
            producer.end(commit)
        with closing(ctx.adapter.member(topic, [topic], ctx.adapter.eager, isolation="read_committed")) as member:
            ctx.read_by(member, 2 * COUNT, "two committed transactions")
            _begin(producer, [topic], pending)
            ctx.known.write(topic, plain)
            time.sleep(HELD_SECONDS)
            _same(ctx, row, "while a transaction is open", first + second, ctx.seen_by(member))
            producer.end(True)
            got = ctx.read_by(member, 4 * COUNT, "the records that were held back")
            _same(ctx, row, "after the commit", first + second + pending + plain, got)
    ctx.equal(row, "error", member.error, None)
    yield from ()
