"""The rules that the history of a run must obey, whatever failed meanwhile.

Pure: no client, no clock, no broker. `planted.py` has a fault for every rule. The log of a place is what the reader
`again.*` got from its start to its end when everything was over:
- it has every offset once, and only records that were sent there, each once, and none that was surely refused;
- an acknowledged record is in it, at the offset that its acknowledgement named;
- records of an idempotent producer are in the order in which it sent them;
  (a client that takes a new producer epoch may write records again that it has no answer for; `Lives` tells these)
- every reader saw at an offset what the log has there, tails without a gap or a step back, up to the end;
- a group got every record before its committed offset, and a committed offset never went back;
- nothing was acknowledged that was sent when a place could not reach a majority;
- a place that had enough replicas took writes while other nodes were gone.
"""

from array import array
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import NamedTuple

from faults.chaos import places
from faults.chaos.history import AGAIN, MEMBER, NOT_ACKED, TAIL, Commit, History
from faults.chaos.payload import Id

# A record in a log is one number: its producer above these bits, its own number in them.
NUMBER_BITS = 40
HOLE = -1
# In a fault about a partition that is not a place.
NO_PLACE = -1
# Microseconds. Clients give up on a connection after 4 s, and the kernel may still deliver what was sent over it.
REPEATED_AFTER = 3_000_000


class Fault(NamedTuple):
    """A contradiction, the record or the offset that it is about, and the time if there was one moment."""

    kind: str
    text: str
    place: int
    offset: int | None = None
    record: Id | None = None
    at: int | None = None


# Tells the producer id and epoch under which a record was written.
Lives = Callable[[int, int], object]


def _code(producer: int, number: int) -> int:
    return producer << NUMBER_BITS | number


def _record(code: int, place: int) -> Id:
    return Id(code >> NUMBER_BITS, place, code & ((1 << NUMBER_BITS) - 1))


def faults(history: History, lives: Lives = lambda place, offset: None) -> Iterator[Fault]:
    """All contradictions, those that say most first."""
    logs = {}
    for place in sorted({place for _, place in history.sent} | set(history.ends)):
        log, found = _final(history, place)
        logs[place] = log
        yield from found
        yield from _records(history, place, log, lives)
    for odd in history.odd:
        yield Fault("changed", f"{odd.reader} read bytes that nobody sent there: {odd.what}", odd.place, odd.offset)
    yield from _readers(history, logs)
    yield from _barred(history)
    yield from _stalled(history)
    yield from commit_faults(history)
    yield from _groups(history)


def _final(history: History, place: int) -> tuple[array[int], list[Fault]]:
    """The log of a place, and holes in it."""
    log: array[int] = array("q")
    found = []
    for reader, reads in sorted(history.reads.items()):
        if not reader.startswith(AGAIN):
            continue
        for read in reads.get(place, ()):
            if read.offset != len(log):
                found.append(Fault("hole", f"the final read expected offset {len(log)} and got {read.offset}", place,
                                   len(log)))
            if read.offset > len(log):
                log.extend([HOLE] * (read.offset - len(log)))
            code = _code(read.producer, read.number)
            log[read.offset:read.offset + read.length] = array("q", range(code, code + read.length))
    end = history.ends.get(place, 0)
    if len(log) < end:
        found.append(Fault("unread", f"the final read ended at {len(log)}, but the log's end is {end}", place, len(log)))
    return log, found


def _records(history: History, place: int, log: array[int], lives: Lives) -> Iterator[Fault]:
    """Compares what was sent and acknowledged with the log."""
    at = {producer: array("q", [HOLE]) * len(times) for (producer, where), times in history.sent.items() if where == place}
    # producer -> its highest number so far, and the offset of that
    last: dict[int, tuple[int, int]] = defaultdict(lambda: (-1, -1))
    for offset, code in enumerate(log):
        if code == HOLE:
            continue
        record = _record(code, place)
        there = at.get(record.producer)
        if there is None or record.number >= len(there):
            yield Fault("foreign", "nobody sent this record", place, offset, record)
            continue
        before = there[record.number]
        if before != HOLE:
            if lives(place, before) == lives(place, offset):
                yield Fault("twice", f"one record is at {before} and at {offset}", place, offset, record)
            else:
                history.copies += 1
        # Of several copies, the acknowledged one counts.
        if before == HOLE or history.acked[record.producer, place][record.number] == offset:
            there[record.number] = offset
        highest, where = last[record.producer]
        if record.number > highest:
            last[record.producer] = record.number, offset
        elif (record.number < highest and before == HOLE and history.idempotent.get(record.producer)
              and lives(place, where) == lives(place, offset)):
            yield Fault("order", f"number {record.number} of an idempotent producer comes after {highest}", place, offset,
                        record)
    for producer, there in sorted(at.items()):
        for number, (acked, offset) in enumerate(zip(history.acked[producer, place], there)):
            if acked == NOT_ACKED or acked == offset:
                continue
            record = Id(producer, place, number)
            if offset == HOLE and len(log) <= acked < history.ends.get(place, 0):
                # The final read did not get there, which is a fault of its own.
                continue
            if offset == HOLE:
                yield Fault("lost", f"acknowledged at offset {acked}, and not in the log", place,
                            acked if acked >= 0 else None, record)
            elif acked >= 0:
                yield Fault("moved", f"acknowledged at offset {acked}, and in the log at {offset}", place, acked, record)
    for producer, where, number in sorted(history.refused):
        if where == place and at[producer][number] != HOLE:
            yield Fault("refused", "the broker refused this record, and has it", place, at[producer][number],
                        Id(producer, place, number))


def _readers(history: History, logs: dict[int, array[int]]) -> Iterator[Fault]:
    """Compares what all readers saw with the log."""
    for reader, reads in sorted(history.reads.items()):
        if reader.startswith(AGAIN):
            continue
        is_tail = reader.startswith(TAIL)
        for place, log in sorted(logs.items()):
            due = 0
            for read in reads.get(place, ()):
                if is_tail and read.offset != due:
                    kind = "skipped" if read.offset > due else "back"
                    yield Fault(kind, f"{reader} expected offset {due} and got {read.offset}", place, due)
                due = read.offset + read.length
                code = _code(read.producer, read.number)
                if log[read.offset:due] == array("q", range(code, code + read.length)):
                    continue
                for n in range(read.length):
                    offset, seen = read.offset + n, _record(code + n, place)
                    if len(log) <= offset < history.ends.get(place, 0):
                        break
                    if offset >= len(log) or log[offset] == HOLE:
                        yield Fault("vanished", f"{reader} read a record that is not in the log", place, offset, seen)
                        break
                    if log[offset] != code + n:
                        yield Fault("differs", f"{reader} read another record than {_record(log[offset], place)}, which "
                                    "the log has there", place, offset, seen)
                        break
            end = history.ends.get(place, 0)
            if is_tail and due < end:
                yield Fault("unseen", f"{reader} read up to {due}, but the log's end is {end}", place, due)


def _barred(history: History) -> Iterator[Fault]:
    """Finds what was both sent and acknowledged in a place that could not reach a majority."""
    begins = {event.step: event for event in history.events if event.kind == "barred"}
    ends = {event.step: event.at for event in history.events if event.kind == "unbarred"}
    for step, event in sorted(begins.items()):
        begin, end, barred = event.at, ends.get(step, event.at), set(map(int, event.nodes.split()))
        for (producer, place), times in sorted(history.sent.items()):
            if place not in barred:
                continue
            answers = history.acked_at[producer, place]
            for number in range(bisect_right(times, begin), bisect_right(times, end)):
                if 0 < answers[number] < end:
                    yield Fault("barred", f"sent and acknowledged in step {step}, when no majority could be reached", place,
                                history.acked[producer, place][number], Id(producer, place, number))
                    break


def _stalled(history: History) -> Iterator[Fault]:
    """Finds places in which nothing was both sent and acknowledged while they had to take writes."""
    for step, begin, end, required in history.required:
        working = {place for (producer, place), times in history.sent.items()
                   if any(0 < answer <= end for answer in history.acked_at[producer, place][bisect_right(times, begin):
                                                                                            bisect_right(times, end)])}
        for place in sorted(set(required) - working):
            yield Fault("stalled", f"{places.name(place)} took no writes in step {step}, although it had enough replicas",
                        place, at=end)


class _Floor:
    """The highest offset that is surely committed, over time."""

    def __init__(self) -> None:
        self._times = [0]
        self._offsets = [-1]

    def raise_to(self, at: int, offset: int) -> None:
        """It is committed from this time on."""
        if offset > self._offsets[-1]:
            self._times.append(at)
            self._offsets.append(offset)

    def at(self, time: int) -> int:
        """The highest offset that was committed before this time."""
        return self._offsets[bisect_right(self._times, time) - 1]


def _floors(history: History) -> dict[tuple[str, int], _Floor]:
    floors: dict[tuple[str, int], _Floor] = defaultdict(_Floor)
    for commit in history.commits:
        if commit.kind in ("committed", "told"):
            floors[commit.group, commit.place].raise_to(commit.at, commit.offset)
    return floors


def _uncertain(history: History) -> dict[tuple[str, int], set[int]]:
    """Offsets that may be committed late, after later ones; the protocol has no means against that.

    These are the commits without an answer, and those whose answer took so long that the client may have sent them twice.
    A member that begins at such an offset makes further commits below the highest one, and those count too.
    """
    found: dict[tuple[str, int], set[int]] = defaultdict(set)
    tried: dict[tuple[str, int, int], int] = {}
    floors = _floors(history)
    for commit in history.commits:
        key = commit.group, commit.place, commit.offset
        if commit.kind == "commit":
            tried[key] = commit.at
            if commit.offset < floors[key[:2]].at(commit.at) and any(it < commit.offset for it in found[key[:2]]):
                found[key[:2]].add(commit.offset)
        elif commit.kind == "uncertain" or (commit.kind == "committed" and commit.at - tried.get(key, 0) > REPEATED_AFTER):
            found[commit.group, commit.place].add(commit.offset)
    return found


def commit_faults(history: History) -> Iterator[Fault]:
    """Finds committed offsets that went back, or that nobody committed."""
    floors, uncertain = _floors(history), _uncertain(history)
    tried: dict[tuple[str, int], int] = defaultdict(lambda: -1)
    for commit in history.commits:
        key = commit.group, commit.place
        if commit.kind == "commit":
            tried[key] = max(tried[key], commit.offset)
        elif commit.kind == "told":
            floor = floors[key].at(commit.asked)
            if commit.offset < floor and commit.offset not in uncertain[key]:
                yield Fault("committed", f"group {commit.group} was told {commit.offset} after {floor} was committed",
                            commit.place, floor, at=commit.at)
            if commit.offset > tried[key]:
                yield Fault("committed", f"group {commit.group} was told {commit.offset}, but nobody committed more than "
                            f"{tried[key]}", commit.place, commit.offset, at=commit.at)


def _groups(history: History) -> Iterator[Fault]:
    """Checks that members began where their group was, and left out nothing."""
    floors, allowed = _floors(history), _uncertain(history)
    for at, group, reader, place in history.assigned:
        reads = history.reads[reader][place]
        index = bisect_right(reads, at, key=lambda read: read.at)
        floor = floors[group, place].at(at)
        if index < len(reads) and reads[index].offset < floor and reads[index].offset not in allowed[group, place]:
            yield Fault("committed", f"{reader} got the partition after {floor} was committed, and began at "
                        f"{reads[index].offset}", place, floor, at=at)
    for group in sorted({group for _, group, _, _ in history.assigned}):
        readers = [reads for reader, reads in history.reads.items() if reader.startswith(f"{MEMBER}{group}.")]
        for place in range(len(places.PLACES)):
            due = 0
            committed = max((commit.offset for commit in history.commits if _is_done(commit, group, place)), default=0)
            for read in sorted((read for reads in readers for read in reads.get(place, ())), key=lambda read: read.offset):
                if read.offset > due:
                    break
                due = max(due, read.offset + read.length)
            if due < committed:
                yield Fault("left out", f"group {group} committed {committed}, but no member got offset {due}", place, due)


def _is_done(commit: Commit, group: str, place: int) -> bool:
    return commit.kind == "committed" and commit.group == group and commit.place == place
