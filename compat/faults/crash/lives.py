"""Repeats a short life of the broker once for each system call on its log directory, and makes that call fail.

Owns what `calls.py` and `log_dirs.py` share: the broker with the shim, the shim's report, the list of cases, and the
result of the run. What happens in a life, and what must hold, is theirs. The shim is a library that is loaded before
the C library, so all system calls of the broker go through it.
"""

import argparse
import time
from typing import NamedTuple

from faults.crash import lab
from harness import install

# More than cores: they mostly wait.
WORKERS = 5


class Fault(NamedTuple):
    """What the shim does at a call and after it."""

    name: str
    errno: int
    # FAULT_AFTER: which later calls fail.
    after: int


class Node(lab.Node):
    """A broker whose system calls the shim can make fail."""

    def __init__(self, work, data=None):
        super().__init__(work, data)
        self.report = work / "calls.txt"

    def breaks(self, path, nth, fault):
        """After the next start, the n-th call below this path fails. With 0 none fails, and they are only counted."""
        self.report.unlink(missing_ok=True)
        self.environment = {
            "LD_PRELOAD": str(lab.REPORTS / "shim.so"), "FAULT_PATH": str(path), "FAULT_NTH": str(nth),
            "FAULT_ERRNO": str(fault.errno), "FAULT_AFTER": str(fault.after), "FAULT_REPORT": str(self.report),
        }

    def heals(self):
        """After the next start, no call fails."""
        self.environment = {}

    def reported(self):
        """(number of calls, failed calls); the number is known only after a clean stop."""
        lines = self.report.read_text().splitlines() if self.report.exists() else []
        counted = [int(line.split()[1]) for line in lines if line.startswith("calls ")]
        return max(counted, default=0), [line for line in lines if " fails " in line]


def value(n, size=0):
    """The n-th value, of at least this size."""
    return (f"record {n} ".encode() * (1 + size // 8))[:max(size, 16)]


def main(name, doc, planted, run):
    """Reads the command line, and calls `run(chosen, base, began)` with an empty directory."""
    parser = argparse.ArgumentParser(prog=f"cargo xtask crash {name}", description=doc.splitlines()[0])
    parser.add_argument("--from", dest="first", type=int, default=1, help="the first call index (default 1)")
    parser.add_argument("--to", type=int, default=0, help="the last (default: the last there is)")
    parser.add_argument("--plant", action="store_true", help=f"{planted}: succeeds only if the check fails")
    parser.add_argument("--step", type=int, default=1, help="take only every N-th call (default 1)")
    chosen = parser.parse_args()
    began = time.monotonic()
    lab.shim()
    with install.alone(name):
        return run(chosen, lab.fresh(install.RUNS / name), began)


def cases(chosen, last, faults):
    """(call index, fault) for each life."""
    return [(nth, fault) for nth in range(chosen.first, (chosen.to or last) + 1, chosen.step) for fault in faults]


def play(name, total, plan, one, base, began):
    """Runs the lives, several at a time: `one(directory, call index, fault)` returns (problems, failed calls).

    Returns the exit code. A fault that no call has met proves nothing, so at least half must have been met.
    """
    found, delivered = [], 0

    def judge(case, outcome):
        nonlocal delivered
        (nth, fault), (problems, failed) = case, outcome
        delivered += bool(failed)
        for problem in problems:
            found.append(f"{fault.name} at call {nth} ({failed[0] if failed else 'not reached'}): {problem}")
            print(f"✗ {found[-1][:700]}", flush=True)

    lab.several(WORKERS, plan, lambda worker, case: one(base / f"w{worker}", *case), judge)
    seconds = time.monotonic() - began
    lab.report(name, calls=total, lives=len(plan), faults=delivered, problems=len(found), seconds=round(seconds))
    if delivered < max(1, len(plan) // 2):
        found.append("less than half of the faults were met by a call")
        print(f"✗ {found[-1]}", flush=True)
    print(f"{len(plan)} lives, {delivered} met their fault, {len(found)} problems; {seconds:.0f} s", flush=True)
    return 1 if found else 0
