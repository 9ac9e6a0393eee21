"""Cuts the power while the broker writes: `cargo xtask crash power`.

The log directory is on ext4 in a file, `disk.img`, on an xfs that can share blocks between files. `cp --reflink` of
that file while the broker writes leaves the disk as a power cut would. The copy is mounted, and a second broker
recovers on it. Every record that was acknowledged before the copy began must be there. Needs root, loop devices and
xfsprogs, and fails without them.

`--plant` loads a library that skips syncs. Then the run succeeds only if the check finds lost records.
"""

import argparse
import itertools
import random
import shutil
import signal
import statistics
import subprocess
import sys
import threading
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT))

from faults.crash import lab, wire  # noqa: E402
from harness import brokers, install  # noqa: E402

OUTER_MIB, INNER_MIB = 1400, 420
WRITERS, PARTITIONS = 3, 4
# What is planted -> the end of the names of files that are not synced.
PLANTED = {"no-syncs": "", "no-journal-syncs": ".journal"}


class Cannot(Exception):
    """This machine cannot cut the power; says what is missing."""


def command(*words):
    """Runs a program of the system."""
    done = subprocess.run(words, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                          timeout=60, check=False)
    if done.returncode != 0:
        raise Cannot(f"`{' '.join(map(str, words))}` failed: {done.stdout.decode(errors='replace').strip()}")


class Disks:
    """The file systems, one inside the other; they are always unmounted at the end."""

    def __init__(self, work):
        self.work = work
        self.outer, self.inner, self.clone = work / "outer", work / "inner", work / "clone"
        # Mounts that a killed run has left behind.
        self.mounted = [directory for directory in (self.outer, self.inner, self.clone) if directory.is_mount()]
        self.__exit__()
        lab.fresh(work)

    def mount(self, image, directory):
        """Mounts an image; unmounting frees its loop device."""
        directory.mkdir(exist_ok=True)
        command("mount", "-o", "loop,noatime", str(image), str(directory))
        self.mounted.append(directory)

    def unmount(self, directory):
        """Unmounts it."""
        command("umount", str(directory))
        self.mounted.remove(directory)

    def __enter__(self):
        try:
            image = self.work / "outer.img"
            command("truncate", "-s", f"{OUTER_MIB}M", str(image))
            command("mkfs.xfs", "-q", "-f", "-m", "reflink=1", str(image))
            self.mount(image, self.outer)
            self.image = self.outer / "disk.img"
            # Written in full: with holes, the outer file system would have to allocate blocks during the run.
            command("dd", "if=/dev/zero", f"of={self.image}", "bs=1M", f"count={INNER_MIB}", "status=none")
            command("mkfs.ext4", "-q", "-F", str(self.image))
            self.mount(self.image, self.inner)
        except BaseException:
            self.__exit__()
            raise
        return self

    def cut(self):
        """Clones the disk as it is now, and mounts the clone."""
        copy = self.outer / "cut.img"
        command("cp", "--reflink=always", str(self.image), str(copy))
        self.mount(copy, self.clone)

    def forget(self):
        """Removes the clone."""
        self.unmount(self.clone)
        (self.outer / "cut.img").unlink()

    def __exit__(self, *_):
        for directory in reversed(self.mounted):
            # A process that was just killed may keep it busy for a moment.
            for _ in range(50):
                if subprocess.run(["umount", str(directory)], stderr=subprocess.DEVNULL, check=False).returncode == 0:
                    break
                time.sleep(0.1)
            else:
                # A process of a killed run still uses it; it is unmounted when that process ends.
                subprocess.run(["umount", "-l", str(directory)], check=False)
        self.mounted = []


class Writers:
    """Threads that append records; `told` has what was acknowledged, guarded by `lock`."""

    def __init__(self, node):
        self.node, self.told, self.lock = node, lab.Told(), threading.Lock()
        self.stopping, self.problems = threading.Event(), []
        self.counter = itertools.count()
        self.threads = [threading.Thread(target=self.work, args=(n,), daemon=True) for n in range(WRITERS)]

    def work(self, number):
        """One writer. Most records are small; a few are too large for the journal."""
        rng = random.Random(number)
        try:
            connection = wire.Connection(self.node.port)
            while not self.stopping.is_set():
                partition = rng.randrange(PARTITIONS)
                size = rng.choice((10, 100, 1000)) if rng.random() < 0.98 else 300_000
                values = [b"%d " % next(self.counter) + b"x" * size for _ in range(rng.randrange(1, 4) if size < 1e4 else 1)]
                key = "power", partition
                with self.lock:
                    self.told.sent.setdefault(key, set()).update(values)
                base = connection.produce("power", partition, values)
                with self.lock:
                    place = self.told.acknowledged.setdefault(key, {})
                    for n, value in enumerate(values):
                        place[base + n] = value
        except (OSError, wire.Refused) as error:
            self.problems.append(f"a writer: {type(error).__name__}: {error}")

    def known(self):
        """The records that are acknowledged now."""
        known = lab.Told()
        with self.lock:
            known.acknowledged = {key: dict(records) for key, records in self.told.acknowledged.items()}
        known.sent = self.told.sent
        return known


def run(chosen, work, disks):
    """Makes all cuts; returns (cuts, problems, restart times, most records at a cut)."""
    node = lab.Node(work, data=disks.inner / "data")
    if chosen.plant:
        node.environment = {"LD_PRELOAD": str(lab.shim()), "FAULT_PATH": str(node.data),
                            "FAULT_LIE": PLANTED[chosen.plant]}
    found, restarts, records = [], [], 0
    rng = random.Random(chosen.seed)
    done = 0
    try:
        while done < chosen.cycles and not found:
            # Starts empty every few cuts, so that the small disk does not fill up.
            shutil.rmtree(node.data, ignore_errors=True)
            if not chosen.plant:
                # Every other time, the disk is so slow that commits overlap.
                node.environment = {} if node.environment else {"LD_PRELOAD": str(lab.shim()), "FAULT_SLOW": "1"}
            node.start()
            connection = lab.connect(node)
            connection.create("power", PARTITIONS, [("segment.bytes", "2097152")])
            connection.close()
            writers = Writers(node)
            for thread in writers.threads:
                thread.start()
            ends = min(chosen.cycles, done + 12)
            while done < ends and not found:
                time.sleep(rng.uniform(0.02, 0.15))
                known = writers.known()
                disks.cut()
                faults, seconds = recover(work / "recovered", disks.clone / "data", known, writers.lock)
                disks.forget()
                restarts.append(seconds)
                records = max(records, known.count())
                found += [f"cut {done}: {words}" for words in faults]
                found += writers.problems
                done += 1
            writers.stopping.set()
            for thread in writers.threads:
                thread.join(10)
            node.kill()
    finally:
        node.kill()
    return done, found, restarts, records


def recover(work, data, known, lock):
    """Starts a broker on the clone; returns (problems, seconds until it answered)."""
    node = lab.Node(work, data=data)
    try:
        seconds = node.start()
        connection = lab.connect(node)
        with lock:
            known.sent = {key: set(values) for key, values in known.sent.items()}
        if not known.acknowledged:
            return [], seconds
        faults = [f"{kind}: {words}" for kind, words in known.faults(connection, known.acknowledged)]
        connection.close()
        faults += [f"the log: {line}" for line in node.complaints()]
        return faults, seconds
    except (brokers.BrokerFault, OSError, wire.Refused, AttributeError) as error:
        return [f"{type(error).__name__}: {error}"], 0.0
    finally:
        node.kill()


def main():
    """Runs the cuts; returns the exit code."""
    parser = argparse.ArgumentParser(prog="cargo xtask crash power", description=__doc__.splitlines()[0])
    parser.add_argument("--cycles", type=int, default=100, help="how many cuts (default %(default)s)")
    parser.add_argument("--seed", type=int, default=int(time.time()) % 1_000_000, help="for the times of the cuts")
    parser.add_argument("--plant", choices=sorted(PLANTED), help="skip syncs: succeeds only if lost records are found")
    chosen = parser.parse_args()
    began = time.monotonic()
    # Raises SystemExit, so that everything is unmounted.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    try:
        install.need("mkfs.xfs", "xfsprogs")
        install.need("mkfs.ext4", "e2fsprogs")
        with install.alone("power"):
            work = install.RUNS / "power"
            with Disks(work) as disks:
                done, found, restarts, records = run(chosen, work / "broker", disks)
    except (Cannot, install.CannotInstall) as error:
        print(f"✗ cannot simulate power cuts on this machine; they need root, loop devices and xfs: {error}", flush=True)
        return 1
    for words in found[:10]:
        print(f"✗ {words}", flush=True)
    seconds = time.monotonic() - began
    if chosen.plant:
        lab.report(f"power-{chosen.plant}", cuts=done, noticed=bool(found))
        print(f"{chosen.plant}: {'caught' if found else '✗ not caught'} after {done} cuts; {seconds:.0f} s", flush=True)
        return 0 if found else 1
    if not records:
        print("✗ no record was acknowledged before a cut, so nothing was checked", flush=True)
        return 1
    median = statistics.median(restarts) * 1000 if restarts else 0
    lab.report("power", cuts=done, problems=len(found), seed=chosen.seed, records=records, seconds=round(seconds),
               restart_ms_median=round(median), restart_ms_max=round(max(restarts, default=0) * 1000))
    print(f"{done} cuts with seed {chosen.seed}, {len(found)} problems; first answer after {median:.0f} ms "
          f"(median); {seconds:.0f} s", flush=True)
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
