"""The rules for transactions and compaction.

Pure. `planted.py` has a fault for every rule. Every transaction writes to `ledger`, which keeps all records. So if the
producer does not know the outcome of a transaction, the final read of `ledger` decides it.
- A reader gets only records that were sent there, at rising offsets, and none of an aborted transaction.
- Every reader gets every committed record of `ledger` exactly once.
- A transaction is atomic: readers get all of it or nothing, in both topics.
- The last stable offset reaches the end.
- The final read of `table`, and every replica of it, give the table that the committed writes give.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator

from faults.chaos import places, tables
from faults.chaos.consistency import NO_PLACE, Fault
from faults.chaos.transactions.history import ABORTED, AGAIN, COMMITTED, TAIL, History
from harness.history import lost

# partition -> node -> the table in its files
Replicas = dict[str, dict[int, tables.Table]]


def _is_ledger(partition: str) -> bool:
    return partition.startswith(f"{places.LEDGER}-")


def faults(history: History, replicas: Replicas) -> Iterator[Fault]:
    """All contradictions."""
    for partition, (stable, end) in sorted(history.stable.items()):
        if stable < end:
            yield Fault("unstable", f"the last stable offset of {partition} stays at {stable}, below its end {end}", NO_PLACE)
    outcomes = _outcomes(history)
    for reader in (AGAIN, TAIL):
        yield from _delivered(history, reader, outcomes)
        yield from _missing(history, reader, outcomes)
    for partition, wanted in sorted(_tables(history, outcomes).items()):
        read = tables.table(history.reads[AGAIN][partition])
        yield from _compare(f"the final read of {partition}", read, wanted)
        for node, table in sorted(replicas.get(partition, {}).items()):
            yield from _compare(f"the replica of {partition} on node {node}", table, wanted)


def figures(history: History) -> dict[str, int]:
    """How the transactions ended for their producer, and how many committed records of `table` the cleaner removed."""
    numbers = {write.transaction for write in history.writes.values() if _is_ledger(write.partition)}
    ended = Counter(history.outcomes.get(number, "unknown") for number in numbers)
    read = {record.value for records in history.reads[AGAIN].values() for record in records}
    compacted = sum(not _is_ledger(write.partition) and write.value is not None and write.value not in read
                    and history.outcomes.get(write.transaction) == COMMITTED for write in history.writes.values())
    return {**{name: ended[name] for name in (COMMITTED, ABORTED, "unknown")}, "compacted": compacted}


def _outcomes(history: History) -> dict[int, str]:
    """The outcome of every transaction, except for single writes to `table` that got no answer."""
    read = {record.value for partition, records in history.reads[AGAIN].items() if _is_ledger(partition) for record in records}
    outcomes = {write.transaction: ABORTED for write in history.writes.values() if _is_ledger(write.partition)}
    outcomes |= {write.transaction: COMMITTED for number, write in history.writes.items() if number in read}
    return outcomes | history.outcomes


def _delivered(history: History, reader: str, outcomes: dict[int, str]) -> Iterator[Fault]:
    """Finds records that a reader should not have got."""
    for partition, records in sorted(history.reads[reader].items()):
        last = -1
        offsets: dict[str, int] = {}
        for offset, key, value in records:
            where = f"the reader `{reader}` got {key}={value} at offset {offset} of {partition}"
            if offset <= last:
                yield Fault("back", f"{where}, after offset {last}", NO_PLACE)
            last = offset
            if value is None and not _is_ledger(partition):
                continue
            write = history.writes.get(value or "")
            if value is None or write is None or (write.partition, write.key, write.value) != (partition, key, value):
                yield Fault("foreign", f"{where}, which nobody sent there", NO_PLACE)
            elif history.outcomes.get(write.transaction) == ABORTED:
                yield Fault("aborted", f"{where}, but transaction {write.transaction} was aborted", NO_PLACE)
            elif outcomes.get(write.transaction) == ABORTED:
                yield Fault("torn", f"{where}, but the final read of {places.LEDGER} has nothing of transaction "
                            f"{write.transaction}", NO_PLACE)
            elif _is_ledger(partition) and offsets.setdefault(value, offset) != offset:
                yield Fault("twice", f"{where}, and also at {offsets[value]}", NO_PLACE)


def _missing(history: History, reader: str, outcomes: dict[int, str]) -> Iterator[Fault]:
    """Finds committed records of `ledger` that a reader did not get."""
    read = [record.value for records in history.reads[reader].values() for record in records if record.value is not None]
    owed = [number for number, write in history.writes.items() if _is_ledger(write.partition) and outcomes[write.transaction] == COMMITTED]
    for number in lost(owed, read):
        write = history.writes[number]
        what = f"the reader `{reader}` did not get write {number} in {write.partition}"
        if write.transaction in history.outcomes:
            yield Fault("lost commit", f"{what}, but transaction {write.transaction} was committed", NO_PLACE)
        else:
            yield Fault("torn", f"{what}, but the final read has records of transaction {write.transaction}", NO_PLACE)


def _tables(history: History, outcomes: dict[int, str]) -> dict[str, dict[str, set[str | None]]]:
    """Partition -> key -> the values that it may have at the end; None means that it is absent."""
    wanted: dict[str, dict[str, set[str | None]]] = defaultdict(dict)
    for write in history.writes.values():
        if _is_ledger(write.partition):
            continue
        values, outcome = wanted[write.partition].setdefault(write.key, {None}), outcomes.get(write.transaction)
        if outcome == COMMITTED:
            values.clear()
        if outcome != ABORTED:
            values.add(write.value)
    return wanted


def _compare(source: str, table: tables.Table, wanted: dict[str, set[str | None]]) -> Iterator[Fault]:
    for key in sorted(table.keys() | wanted.keys()):
        values, (offset, value) = wanted.get(key, {None}), table.get(key, (None, None))
        if value in values:
            continue
        has = f"lacks {key}" if value is None else f"has {key}={value} at offset {offset}"
        if values == {None}:
            yield Fault("returned", f"{source} {has}, but that key is deleted or was never committed", NO_PLACE)
        else:
            yield Fault("table", f"{source} {has}, but its last committed write is {' or '.join(sorted(map(str, values)))}",
                        NO_PLACE)
