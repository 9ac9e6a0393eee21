"""What the programs with clients share: their history, and the conversation with the driver over standard input.

The driver writes lines. `stop`: send nothing new, wait for what was sent, then say `stopped`. `end PLACE OFFSET ...`:
read up to there, then say `read`. `finish`: close everything and end. A program also says `sent N` now and then,
`problem TEXT` for what no fault may cause, and `flaw TEXT` if the load can go on after it.
"""

import argparse
import sys
import threading
import traceback
from pathlib import Path

from faults.chaos import places, tls
from faults.chaos.history import Writer
from faults.chaos.payload import record

# Producers of a family are numbered from its base on, each with a new number when it starts again.
BASES = {"confluent": 1000, "aiokafka": 100_000, "probe": 200_000}


class Worker:
    """The side of a client program."""

    def __init__(self, family: str) -> None:
        parser = argparse.ArgumentParser()
        parser.add_argument("--bootstrap", required=True)
        parser.add_argument("--history", type=Path, required=True)
        parser.add_argument("--seed", type=int, required=True)
        parser.add_argument("--rate", type=int, required=True)
        parser.add_argument("--certificates", type=Path)
        self.options = parser.parse_args()
        self.certificates = tls.Certificates(self.options.certificates) if self.options.certificates else None
        self.family = family
        self.bootstrap: str = self.options.bootstrap
        self.history = Writer(self.options.history / f"{family}.history")
        self.stopping, self.finishing = threading.Event(), threading.Event()
        # place -> offset, once the driver knows it
        self.ends: dict[int, int] = {}
        self.ended = threading.Event()
        self._next = BASES.get(family, 0)
        self._lock = threading.Lock()
        threading.Thread(target=self._listen, daemon=True).start()

    def _listen(self) -> None:
        for line in sys.stdin:
            word, *rest = line.split()
            if word == "stop":
                self.stopping.set()
            elif word == "end":
                numbers = list(map(int, rest))
                self.ends.update(zip(numbers[::2], numbers[1::2]))
                self.ended.set()
            elif word == "finish":
                break
        # The driver has also gone if the input just ends.
        self.stopping.set()
        self.ended.set()
        self.finishing.set()

    def say(self, *words: object) -> None:
        """Tells the driver, which may end this program once it has heard enough."""
        self.history.flush()
        with self._lock:
            print(*words, flush=True)

    def crashed(self, what: str, error: Exception) -> None:
        """Tells that one of the clients has ended with an exception; the whole of it is in the log."""
        traceback.print_exception(error)
        self.problem(f"{what}: {type(error).__name__}: {error}")

    def problem(self, text: str) -> None:
        """Tells of something that no fault may cause."""
        self.history.text("client", f"problem: {text}")
        self.say("problem", f"{self.family}:", " ".join(text.split()))

    def flaw(self, text: str) -> None:
        """Tells of something that no fault may cause, but after which a client can start again."""
        self.history.text("client", f"flaw: {text}")
        self.say("flaw", f"{self.family}:", " ".join(text.split()))

    def producer(self, idempotent: bool) -> int:
        """Numbers a new producer."""
        with self._lock:
            self._next += 1
            number = self._next
        self.history.note("producer", number, int(idempotent))
        return number

    def seen(self, reader: str, place: int, offset: int, value: bytes | None) -> tuple[int, int] | None:
        """Checks a record that was read; returns its producer and number."""
        found = record(value or b"")
        if found is None or found.place != place:
            what = f"of {places.name(found.place)}" if found else f"{len(value or b'')} bytes: {(value or b'')[:60].hex()}"
            self.history.text("odd", reader, place, offset, what)
            return None
        return found.producer, found.number

    def has_read(self, position: dict[int, int]) -> bool:
        """Whether a reader with these next offsets has got everything."""
        return self.ended.is_set() and all(position.get(place, 0) >= end for place, end in self.ends.items())
