"""Shared code of the fault tests: the broker, the records it acknowledged, and the comparison with what it serves later.

Owns: `Node`, `Told`, running several cases at a time, and the reports in `target/reliability`. Rules of `Told.faults`:
every acknowledged record is there once, unchanged, at its offset. There is no record that nobody sent.
"""

import json
import os
import shutil
import subprocess
import threading
import time
from pathlib import Path

from faults.crash import wire
from harness import brokers, install, preload

REPORTS = install.ROOT / "target" / "reliability"
# With these settings a log directory has files of every kind within a second.
SETTINGS = {"log.flush.offset.checkpoint.interval.ms": "150", "log.retention.check.interval.ms": "500",
            "file.delete.delay.ms": "0", "log.segment.delete.delay.ms": "0", "log.cleaner.backoff.ms": "100"}


class Node(brokers.Broker):
    """A broker with its own environment variables."""

    stop_seconds_max = 15

    def __init__(self, work, data=None):
        super().__init__(work, settings={key: value for key, value in SETTINGS.items() if "file.delete" not in key})
        # Resolved, because the shim compares paths as the kernel reports them.
        self.data = (data or self.data).resolve()
        self.environment = {}

    def spawn(self):
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen(
                self.command(), stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True,
                env={**os.environ, "NO_COLOR": "1", **self.environment},
            )

    def panics(self):
        """Panics in its log; no fault may cause one."""
        text = self.log.read_text(errors="replace") if self.log.exists() else ""
        return [line for line in text.splitlines() if "panicked at" in line or "stack backtrace" in line]

    def errors(self):
        """Errors in its log."""
        text = self.log.read_text(errors="replace") if self.log.exists() else ""
        return [line for line in text.splitlines() if " ERROR " in line or line.lower().startswith("error")]


class Told:
    """The records that were sent and acknowledged."""

    def __init__(self):
        # (topic, partition) -> {offset: value}; and all values sent there, acknowledged or not.
        self.acknowledged = {}
        self.sent = {}
        self.deleted = set()
        self.created = set()

    def produce(self, connection, topic, partition, values, keyed=False):
        """Sends records and remembers them; raises what the connection raises."""
        key = topic, partition
        self.sent.setdefault(key, set()).update(values)
        base = connection.produce(topic, partition, values, keyed)
        place = self.acknowledged.setdefault(key, {})
        for n, value in enumerate(values):
            place[base + n] = value

    def count(self):
        """The number of acknowledged records."""
        return sum(len(records) for key, records in self.acknowledged.items() if key[0] not in self.deleted)

    def faults(self, connection, only=None):
        """Compares with what the broker serves; yields (kind, description)."""
        for key in sorted(self.sent):
            topic, partition = key
            if topic in self.deleted or (only is not None and key not in only):
                continue
            name = f"{topic}-{partition}"
            try:
                found = connection.everything(topic, partition)
            except wire.Refused as error:
                yield "refused", f"{name}: {error}"
                continue
            except OSError as error:
                yield "unreadable", f"{name}: {error}"
                continue
            if any(value is wire.DAMAGED for _, value in found):
                yield "damaged", f"{name}: a batch whose checksum fails, at {found[-1][0]}"
                found = found[:-1]
                # Reading ends at the damage, so later records are not compared.
                wanted = {at: v for at, v in self.acknowledged.get(key, {}).items() if found and at <= found[-1][0]}
            else:
                wanted = self.acknowledged.get(key, {})
            values = [value for _, value in found]
            if len(set(values)) < len(values):
                yield "twice", f"{name}: a record is there twice"
            foreign = [offset for offset, value in found if value not in self.sent[key]]
            if foreign:
                yield "foreign", f"{name}: nobody sent what is at {foreign[0]}"
            there = dict(found)
            lost = [offset for offset, value in wanted.items() if there.get(offset) != value]
            if lost:
                first = there.get(lost[0])
                kind = "lost" if first is None else "moved"
                yield kind, f"{name}: {len(lost)} of {len(wanted)} acknowledged records, from offset {lost[0]}"


def fresh(directory):
    """Empties a directory or creates it."""
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    return directory


def report(name, **figures):
    """Saves the figures of one check for docs/reliability.md."""
    REPORTS.mkdir(parents=True, exist_ok=True)
    (REPORTS / f"{name}.json").write_text(json.dumps(figures, indent=1) + "\n")


def several(workers, cases, play, judge):
    """Runs all cases, several at a time; `judge(case, play(worker, case))` is called for one at a time."""
    left, lock = iter(cases), threading.Lock()

    def work(worker):
        while True:
            with lock:
                case = next(left, None)
            if case is None:
                return
            outcome = play(worker, case)
            with lock:
                judge(case, outcome)

    threads = [threading.Thread(target=work, args=(n,)) for n in range(workers)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


def connect(node, seconds=5):
    """Waits for the first answer; returns the connection, or None if the process has ended."""
    ends = time.monotonic() + seconds
    while time.monotonic() < ends:
        if node.ended() is not None:
            return None
        try:
            connection = wire.Connection(node.port, 5)
            connection.versions()
            return connection
        except OSError:
            time.sleep(0.002)
    return None


def shim():
    """Compiles the library that makes system calls fail."""
    source = Path(__file__).parent / "shim.c"
    built = REPORTS / "shim.so"
    REPORTS.mkdir(parents=True, exist_ok=True)
    install.need("cc", "gcc", "libc6-dev")
    preload.require_dynamic(brokers.Broker.binary)
    install.run("the shim that makes calls fail", ["cc", "-O1", "-Wall", "-Werror", "-shared", "-fPIC", "-o", str(built),
                                                   str(source), "-ldl"])
    return built
