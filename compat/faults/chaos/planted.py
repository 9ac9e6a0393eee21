"""Made-up histories: a healthy one, and one fault for every rule in `consistency.py`.

`self_test` runs before every run of the cluster. `spoil` plants a fault into the files of a real run.
"""

import re
from collections.abc import Callable
from pathlib import Path

from faults.chaos import consistency
from faults.chaos.history import History
from harness.history import Trial, plant, prove_rules

# Two producers, of which 7 is idempotent; two readers and the final one; a group of two members; one place.
HEALTHY = """
1 producer 7 1
1 producer 8 0
10 send 7 0 0 4
11 send 8 0 0 2
12 ack 7 0 0 0 2
13 ack 8 0 0 2 1
14 ack 7 0 2 3 1
15 unknown 7 0 3 1 the connection closed
16 refused 8 0 1 1 NOT_ENOUGH_REPLICAS
17 required 2 9 0
20 read tail.a 0 0 7 0 2
21 read tail.a 0 2 8 0 1
22 read tail.a 0 3 7 2 2
20 read tail.b 0 0 7 0 2
23 read tail.b 0 2 8 0 1
24 read tail.b 0 3 7 2 2
19 assigned g member.g.1 0
25 read member.g.1 0 0 7 0 2
26 commit g 0 2
27 committed g 0 2
28 told g 0 2 27 1
29 assigned g member.g.2 0
30 read member.g.2 0 2 8 0 1
31 read member.g.2 0 3 7 2 2
32 commit g 0 3
33 uncertain g 0 3
34 commit g 0 5
35 committed g 0 5
36 told g 0 5 35 2
40 fault 1 majority 1,2
41 barred 1 majority 0
42 send 7 0 4 1
50 unbarred 1
51 healed 1 majority 1,2
52 ack 7 0 4 5 1
53 read tail.a 0 5 7 4 1
53 read tail.b 0 5 7 4 1
60 end 0 6
70 read again.a 0 0 7 0 2
71 read again.a 0 2 8 0 1
72 read again.a 0 3 7 2 3
"""

LATE = "72 read again.a 0 3 7 2 3"
# What is planted -> the kind of the fault, the line it changes, and the lines instead.
PLANTED = {
    "an acknowledged record is lost": ("lost", LATE, "72 read again.a 0 3 7 3 2\n73 read again.a 0 5 9 0 1"),
    "the log ends too early": ("unread", LATE, "72 read again.a 0 3 7 2 2"),
    "a record is there twice": ("twice", LATE, LATE + "\n73 read again.a 0 6 7 1 1"),
    "a record is at another offset": ("moved", "14 ack 7 0 2 3 1", "14 ack 7 0 2 4 1"),
    "records of an idempotent producer are swapped": (
        "order", LATE, "72 read again.a 0 3 7 3 1\n73 read again.a 0 4 7 2 1\n74 read again.a 0 5 7 4 1"),
    "offsets have a hole": ("hole", LATE, "72 read again.a 0 4 7 2 3"),
    "a record that nobody sent": ("foreign", LATE, LATE + "\n73 read again.a 0 6 7 9 1"),
    "a refused record is there": ("refused", LATE, LATE + "\n73 read again.a 0 6 8 1 1"),
    "a byte has changed": ("changed", LATE, LATE + "\n73 odd tail.a 0 2 00ff"),
    "two readers saw different records": ("differs", "23 read tail.b 0 2 8 0 1", "23 read tail.b 0 2 8 1 1"),
    "a reader saw a record that is gone": (
        "vanished", "53 read tail.b 0 5 7 4 1", "53 read tail.b 0 5 7 4 1\n54 read tail.b 0 6 8 1 1"),
    "a reader skipped a record": ("skipped", "23 read tail.b 0 2 8 0 1\n", ""),
    "a reader went back": ("back", "24 read tail.b 0 3 7 2 2", "24 read tail.b 0 3 7 2 2\n25 read tail.b 0 4 7 3 1"),
    "a reader never got the end": ("unseen", "53 read tail.b 0 5 7 4 1\n", ""),
    "a committed offset went back": ("committed", "36 told g 0 5 35 2", "36 told g 0 2 35 2"),
    "commits are forgotten": ("committed", "36 told g 0 5 35 2", "36 told g 0 -1 35 2"),
    "an offset nobody committed": ("committed", "36 told g 0 5 35 2", "36 told g 0 6 35 2"),
    "a member began too early": ("committed", "30 read member.g.2 0 2 8 0 1", "30 read member.g.2 0 1 7 1 1"),
    "a group left out a record": ("left out", "30 read member.g.2 0 2 8 0 1\n", ""),
    "a minority acknowledged": ("barred", "52 ack 7 0 4 5 1", "49 ack 7 0 4 5 1"),
    "the survivors took no writes": ("stalled", "17 required 2 9 0", "11 required 2 9 0"),
    "the survivors only answered an older write": ("stalled", "17 required 2 9 0", "17 required 2 11 0"),
}


# Not a fault: librdkafka took a new producer epoch and wrote the last records again, because it had no answer for them.
COPIED = HEALTHY.replace("52 ack 7 0 4 5 1\n", "").replace(LATE, LATE + "\n73 read again.a 0 6 7 3 2")
# Not a fault: the commit without an answer has landed late, and a member has gone on from there.
REWOUND = HEALTHY + "80 assigned g member.g.1 0\n81 read member.g.1 0 3 7 2 1\n82 commit g 0 4\n83 committed g 0 4\n85 told g 0 4 84 1"


def _kinds(text: str, lives: consistency.Lives = lambda place, offset: None) -> set[str]:
    return {fault.kind for fault in consistency.faults(History().add_all(text.strip().splitlines()), lives)}


def self_test() -> int:
    """Fails unless the rules find every planted fault, and none in a healthy history; returns their number."""
    found = _kinds(COPIED, lambda place, offset: offset > 5)
    if found or "twice" not in _kinds(COPIED):
        raise AssertionError(f"the rules do not tell a client's copies from the broker's: {found}")
    found = _kinds(REWOUND)
    if found or "committed" not in _kinds(REWOUND.replace("82 commit g 0 4\n83 committed g 0 4\n", "")):
        raise AssertionError(f"the rules do not tell a client's lower commit from one that the broker has lost: {found}")
    found = _kinds(HEALTHY.replace("barred 1 majority 0", "barred 1 majority 1").replace("52 ack", "49 ack"))
    if found:
        raise AssertionError(f"the rules bar a place that has enough replicas: {found}")

    trials = {what: Trial(kind, _kinds(plant(HEALTHY, old, new))) for what, (kind, old, new) in PLANTED.items()}
    return prove_rules(_kinds(HEALTHY), trials)


def _edit(directory: Path, pattern: str, change: Callable[[re.Match[str]], str]) -> None:
    """Changes the last line that matches, in the first file that has one."""
    for path in sorted(directory.glob("*.history")):
        text = path.read_text(encoding="utf-8")
        matches = list(re.finditer(pattern, text, re.MULTILINE))
        if matches:
            last = matches[-1]
            path.write_text(text[:last.start()] + change(last) + text[last.end():], encoding="utf-8")
            return
    raise LookupError(f"no history has a line like {pattern}")


def spoil_acknowledgement(directory: Path) -> None:
    """Moves one acknowledgement by one offset."""
    _edit(directory, r"^(\d+ ack \d+ \d+ \d+) (\d+) ", lambda line: f"{line[1]} {int(line[2]) + 1} ")


def spoil_reading(directory: Path) -> None:
    """Has one tail read another record at the same offset."""
    _edit(directory, r"^(\d+ read tail\.\S+ \d+ \d+ \d+) (\d+) ", lambda line: f"{line[1]} {int(line[2]) + 1} ")
