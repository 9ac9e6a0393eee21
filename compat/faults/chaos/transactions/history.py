"""The history of the topics `ledger` and `table`, whose offsets have gaps. Its files are in a directory of their own.

Owns: the format and the reader. Lines are those of `chaos/history.py`, with these kinds. A partition is TOPIC-NUMBER.
The value of a record is the number of its write. A write outside transactions counts as a transaction of its own.

| kind | fields | means |
|---|---|---|
| write | number, transaction, partition, key, put or delete | is about to send; the writes of a key rise in number |
| outcome | transaction, committed or aborted | what the producer knows; without this line, either may be true |
| got | reader, partition, offset, key, value | was delivered with read_committed; `-` is a tombstone |
| stable | partition, last stable offset, end | after the load, when all transactions have had time to end |
| client | text | for people |
"""

import sys
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

DIRECTORY = "transactions"
COMMITTED, ABORTED = "committed", "aborted"
PUT, DELETE, TOMBSTONE = "put", "delete", "-"
# One reader follows the load, and the other reads everything once more at the end.
TAIL, AGAIN = "tail", "again"


class Write(NamedTuple):
    """A record that was sent; `value` is None for a tombstone."""

    transaction: int
    partition: str
    key: str
    value: str | None


class Record(NamedTuple):
    """A record that was read; `value` is None for a tombstone."""

    offset: int
    key: str
    value: str | None


@dataclass
class History:
    """Everything that happened to these topics."""

    # By their numbers, in the order of sending.
    writes: dict[str, Write] = field(default_factory=dict)
    outcomes: dict[int, str] = field(default_factory=dict)
    # reader -> partition -> in the order of reading
    reads: dict[str, dict[str, list[Record]]] = field(default_factory=lambda: defaultdict(lambda: defaultdict(list)))
    # partition -> last stable offset, end
    stable: dict[str, tuple[int, int]] = field(default_factory=dict)

    def add_all(self, lines: Iterable[str]) -> History:
        """Adds the events of many lines."""
        for line in lines:
            _, kind, *fields = map(sys.intern, line.split())
            if kind == "write":
                number, transaction, partition, key, what = fields
                self.writes[number] = Write(int(transaction), partition, key, number if what == PUT else None)
            elif kind == "outcome":
                self.outcomes[int(fields[0])] = fields[1]
            elif kind == "got":
                reader, partition, offset, key, value = fields
                self.reads[reader][partition].append(Record(int(offset), key, None if value == TOMBSTONE else value))
            elif kind == "stable":
                self.stable[fields[0]] = int(fields[1]), int(fields[2])
            elif kind != "client":
                raise ValueError(f"an event of an unknown kind: {line}")
        return self


def load(histories: Path) -> History:
    """Reads all files of a run."""
    history = History()
    for path in sorted((histories / DIRECTORY).glob("*.history")):
        with open(path, encoding="utf-8") as lines:
            # A client that was killed may leave half a line.
            history.add_all(line for line in lines if line.endswith("\n"))
    return history
