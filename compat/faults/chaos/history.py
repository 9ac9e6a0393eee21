"""The history of a run: every client and the driver write what they did into a file of their own, a line an event.

Owns: the format, the writer and the reader of the files. Does not judge; `consistency.py` does. A line is the time in
microseconds (of the machine's monotonic clock, which all processes share), a kind, and its fields. Consecutive records
at consecutive offsets share a line, so an hour of load fits into memory.

| kind | fields | means |
|---|---|---|
| producer | producer, 1 or 0 | it begins; 1: it is idempotent, so its records keep their order |
| send | producer, place, number, count | is about to send |
| ack | producer, place, number, offset, count | acknowledged; offset -1: the broker did not say where |
| refused | producer, place, number, count, why | surely not written |
| unknown | producer, place, number, count, why | may have been written |
| read | reader, place, offset, producer, number, count | was delivered |
| odd | reader, place, offset, what | was delivered, and is not what anybody sent there |
| assigned | group, reader, place | a member of a group got a partition |
| commit, committed, uncertain | group, place, offset | is about to commit; acknowledged; may have been committed |
| told | group, place, offset, time of the question, node | what a coordinator answered; -1: nothing is committed |
| fault, healed | step, what, nodes | the driver did it |
| barred | step, what, places | these places have lost most replicas or the quorum, so they may acknowledge nothing |
| unbarred | step | they may again |
| required | step, since, places | these places had enough replicas from that time until now, so they had to take writes |
| end | place, offset | the end of the log after the last acknowledgement |
| client | text | for people: an error or a change that a client reported |
"""

import threading
import time
from array import array
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

# In `History.acked`: sent, and not acknowledged.
NOT_ACKED = -2
# Readers by the beginning of their names. A tail reads everything from the start while it is written, `again` reads
# everything once more at the end, and a member shares the partitions with its group.
TAIL, AGAIN, MEMBER = "tail.", "again.", "member."


def now() -> int:
    """Microseconds of the clock that all processes of a machine share."""
    return time.monotonic_ns() // 1000


class Writer:
    """One file; threads may share it."""

    def __init__(self, path: Path) -> None:
        self._file = open(path, "w", encoding="utf-8", buffering=1 << 16)  # noqa: SIM115
        self._lock = threading.Lock()

    def note(self, kind: str, *fields: object) -> int:
        """Adds an event that happens now; returns its time."""
        with self._lock:
            # Under the lock, so that the times in a file rise.
            at = now()
            self._file.write(f"{at} {kind} {' '.join(map(str, fields))}\n")
        return at

    def text(self, kind: str, *fields: object) -> None:
        """Adds an event whose last field is free text."""
        *others, text = fields
        self.note(kind, *others, " ".join(str(text).split())[:500])

    def flush(self) -> None:
        """Hands everything to the operating system."""
        with self._lock:
            self._file.flush()


class Runs:
    """Joins consecutive records of one producer at consecutive offsets into one event; `flush` after each batch."""

    def __init__(self, write: Writer, kind: str, who: str | None = None) -> None:
        self._write, self._kind, self._who = write, kind, who
        # place -> offset, producer, number, count
        self._open: dict[int, tuple[int, int, int, int]] = {}

    def add(self, place: int, offset: int, producer: int, number: int) -> None:
        """Adds a record."""
        run = self._open.get(place)
        if run is not None:
            start, same, first, count = run
            # An unknown offset (-1) begins a run and never continues one.
            if same == producer and number == first + count and offset == start + count and start >= 0:
                self._open[place] = start, same, first, count + 1
                return
            self._emit(place, run)
        self._open[place] = offset, producer, number, 1

    def _emit(self, place: int, run: tuple[int, int, int, int]) -> None:
        offset, producer, number, count = run
        if self._who is None:
            self._write.note(self._kind, producer, place, number, offset, count)
        else:
            self._write.note(self._kind, self._who, place, offset, producer, number, count)

    def flush(self) -> None:
        """Writes what is open."""
        for place, run in self._open.items():
            self._emit(place, run)
        self._open.clear()


class Read(NamedTuple):
    """Consecutive records that a reader got."""

    at: int
    offset: int
    producer: int
    number: int
    length: int


class Commit(NamedTuple):
    """An event about a committed offset; `asked` is the time of the question, for `told` only."""

    at: int
    kind: str
    group: str
    place: int
    offset: int
    asked: int = 0


class Odd(NamedTuple):
    """Bytes that are not a record of this place."""

    reader: str
    place: int
    offset: int
    what: str


class Event(NamedTuple):
    """Something the driver did; `nodes` are places for `barred`."""

    at: int
    kind: str
    step: int
    what: str
    nodes: str


class Required(NamedTuple):
    """A time in which some places had to take writes."""

    step: int
    begin: int
    end: int
    places: list[int]


def _longs() -> array[int]:
    return array("q")


@dataclass
class History:
    """Everything that happened in a run."""

    idempotent: dict[int, bool] = field(default_factory=dict)
    # (producer, place) -> for each number: when it was sent, the offset in its acknowledgement, and when that came.
    sent: dict[tuple[int, int], array[int]] = field(default_factory=lambda: defaultdict(_longs))
    acked: dict[tuple[int, int], array[int]] = field(default_factory=lambda: defaultdict(_longs))
    acked_at: dict[tuple[int, int], array[int]] = field(default_factory=lambda: defaultdict(_longs))
    # (producer, place, number)
    refused: set[tuple[int, int, int]] = field(default_factory=set)
    # reader -> place -> in the order of reading
    reads: dict[str, dict[int, list[Read]]] = field(default_factory=lambda: defaultdict(lambda: defaultdict(list)))
    odd: list[Odd] = field(default_factory=list)
    # (time, group, reader, place)
    assigned: list[tuple[int, str, str, int]] = field(default_factory=list)
    commits: list[Commit] = field(default_factory=list)
    events: list[Event] = field(default_factory=list)
    required: list[Required] = field(default_factory=list)
    ends: dict[int, int] = field(default_factory=dict)
    # Records that a client wrote again under a new producer epoch; `consistency.faults` counts them.
    copies: int = 0

    def add(self, line: str) -> None:
        """Adds the event of one line."""
        time_, kind, rest = line.rstrip("\n").split(" ", 2)
        at, fields = int(time_), rest.split(" ")
        if kind == "read":
            place, offset, producer, number, count = map(int, fields[1:])
            self.reads[fields[0]][place].append(Read(at, offset, producer, number, count))
        elif kind == "ack":
            producer, place, number, offset, count = map(int, fields)
            key = producer, place
            for n in range(count):
                self.acked[key][number + n] = offset + n
                self.acked_at[key][number + n] = at
        elif kind == "send":
            producer, place, number, count = map(int, fields)
            key = producer, place
            if number != len(self.sent[key]):
                raise ValueError(f"a gap in the numbers of a producer: {line}")
            self.sent[key].extend([at] * count)
            self.acked[key].extend([NOT_ACKED] * count)
            self.acked_at[key].extend([0] * count)
        elif kind in ("commit", "committed", "uncertain"):
            self.commits.append(Commit(at, kind, fields[0], int(fields[1]), int(fields[2])))
        elif kind == "told":
            self.commits.append(Commit(at, kind, fields[0], int(fields[1]), int(fields[2]), int(fields[3])))
        elif kind == "refused":
            producer, place, number, count = map(int, fields[:4])
            self.refused.update((producer, place, number + n) for n in range(count))
        elif kind == "assigned":
            self.assigned.append((at, fields[0], fields[1], int(fields[2])))
        elif kind == "odd":
            self.odd.append(Odd(fields[0], int(fields[1]), int(fields[2]), " ".join(fields[3:])))
        elif kind == "producer":
            self.idempotent[int(fields[0])] = fields[1] == "1"
        elif kind in ("fault", "healed", "barred", "unbarred"):
            self.events.append(Event(at, kind, int(fields[0]), fields[1] if len(fields) > 1 else "",
                                     " ".join(fields[2:])))
        elif kind == "required":
            self.required.append(Required(int(fields[0]), int(fields[1]), at, list(map(int, fields[2:]))))
        elif kind == "end":
            self.ends[int(fields[0])] = int(fields[1])
        elif kind not in ("unknown", "client"):
            raise ValueError(f"an event of an unknown kind: {line}")

    def add_all(self, lines: Iterable[str]) -> History:
        """Adds the events of many lines."""
        for line in lines:
            self.add(line)
        return self


def load(directory: Path) -> History:
    """Reads all files of a run."""
    history = History()
    for path in sorted(directory.glob("*.history")):
        with open(path, encoding="utf-8") as lines:
            history.add_all(lines)
    history.commits.sort()
    history.events.sort()
    history.assigned.sort()
    return history
