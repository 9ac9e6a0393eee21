"""Damages each file of a log directory in many ways and checks how the broker reacts: `cargo xtask crash damage`.

There are two log directories, one from a broker that stopped cleanly and one from a broker that was killed. Each case
takes a copy in which one file has lost its end or has one flipped bit. The broker may start and serve everything. It
may refuse to start and name the file. It may serve less after it has logged an ERROR, or answer a fetch with a storage
error. It must not panic, serve a record nobody sent, lose records silently, or serve a batch with a wrong checksum.
A damaged segment must not keep it from starting: scrubbing finds the damaged records and quarantines them, and the
broker serves all others.

`--plant` changes a record and its checksum, which no broker can notice. Then the run succeeds only if the check sees that record.
"""

import argparse
import re
import shutil
import sys
import time
from collections import Counter, defaultdict
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT))

from faults.crash import lab, wire  # noqa: E402
from harness import brokers, install  # noqa: E402

WORKERS = 4
# How many files of one kind are damaged; of segments, in each partition. Each costs a second. `--only` has no limit.
OF_A_KIND = 2
# Damage that looks like a normal state of the file, with the reason: (kind, fault, first word of the damage).
# Any other damage without a reaction is a fault.
KNOWN = {}


def kind(path):
    """The kind of a file, by its name."""
    name, directory = path.name, path.parent.name
    if directory.startswith("__cluster_metadata"):
        return "metadata " + (path.suffix.lstrip(".") or name)
    if re.fullmatch(r"\d+\.\w+", name):
        return path.suffix.lstrip(".")
    return name


def prepare(work, in_order):
    """Fills a log directory with files of every kind; returns it and the acknowledged records."""
    node, told = lab.Node(work), lab.Told()
    node.start()
    connection = lab.connect(node)
    connection.create("a", 1, [("segment.bytes", "1048576")])
    connection.create("b", 1)
    # Compacted, but every record has its own key, so compaction keeps them all.
    connection.create("c", 1, [("cleanup.policy", "compact"), ("segment.bytes", "1048576"),
                               ("min.cleanable.dirty.ratio", "0")])
    for n in range(8):
        told.produce(connection, "c", 0, [b"keyed %d " % n * 30_000], keyed=True)
        told.produce(connection, "a", 0, [b"large %d " % n * 30_000])
        told.produce(connection, "b", 0, [b"b %d" % n])
    connection.delete_records("a", 0, 1)
    for records in told.acknowledged.values():
        if 0 in records and records[0].startswith(b"large"):
            del records[0]
    ends = time.monotonic() + 20
    while not (node.data / "cleaner-offset-checkpoint").exists():
        if time.monotonic() > ends:
            raise brokers.BrokerFault("nothing was compacted")
        time.sleep(0.05)
    time.sleep(0.4)
    # These are after the last checkpoint, so only the journal makes them durable.
    for n in range(20):
        told.produce(connection, "a", 0, [b"a after %d" % n])
        told.produce(connection, "b", 0, [b"b after %d" % n] * 1)
    # This one bypasses the journal.
    told.produce(connection, "b", 0, [b"large last " * 30_000])
    connection.close()
    if in_order:
        node.stop()
    # At once, so that no later entry of the journal proves the last writes.
    node.kill()
    return node.data, told


def damages(path):
    """(description, content) for each way to damage a file."""
    data = path.read_bytes()
    # Files are preallocated with zeros, which hold no data.
    used = len(data.rstrip(b"\0")) or len(data)
    places = sorted({0, 4, 9, 20, 45, 60, used // 4, used // 2, used * 3 // 4, used - 1} & set(range(len(data))))
    for length in sorted({0, used // 2, used - 1}):
        yield f"cut to {length} of {len(data)} bytes", data[:length]
    for n, place in enumerate(places):
        spoilt = bytearray(data)
        spoilt[place] ^= 1 << (n % 8)
        yield f"bit {n % 8} of byte {place} of {len(data)} flipped", bytes(spoilt)


def ranges(node, name):
    """The quarantined offsets of a partition according to the broker's log: (first, end) of each range."""
    text = node.log.read_text(errors="replace")
    found = re.findall(rf"file=\S*/{re.escape(name)}/\S+ .*first_offset=(\d+) end_offset=(\d+)", text)
    return sorted({(int(first), int(end)) for first, end in found})


def around(connection, node, told, topic, partition):
    """Checks the records of a partition outside its quarantined ranges; yields what is wrong."""
    name, acknowledged = f"{topic}-{partition}", told.acknowledged.get((topic, partition), {})
    damaged = ranges(node, name)
    at, end = connection.ends(topic, partition)
    found = {}
    while at < end:
        behind = next((behind for first, behind in damaged if first <= at < behind), None)
        if behind is not None:
            at = behind
            continue
        _, more = connection.fetch(topic, partition, at)
        if not more or any(value is wire.DAMAGED for _, value in more):
            yield "unreadable", f"{name}: offset {at} cannot be read, and is in no quarantined range {damaged}"
            return
        found.update((offset, value) for offset, value in more if offset >= at)
        at = max(offset for offset, _ in more) + 1
    for offset, value in acknowledged.items():
        if found.get(offset) != value and not any(first <= offset < behind for first, behind in damaged):
            yield "lost", f"{name}: offset {offset} is not what was acknowledged, and is in no quarantined range {damaged}"
            return


def wait_for_pass(node):
    """Waits until scrubbing has checked all records once."""
    ends = time.monotonic() + 120
    while "checked all records" not in (said := node.log.read_text(errors="replace")):
        if time.monotonic() > ends:
            raise brokers.BrokerFault(f"scrubbing did not finish:\n{said[-2000:]}")
        time.sleep(0.05)


def one(work, data, told, path, content):
    """Runs a broker on a copy in which one file has this content; returns (outcome, faults)."""
    copy = lab.fresh(work) / "data"
    node = lab.Node(work, data=copy)
    node.settings["log.scrub.interval.ms"] = "1"
    shutil.copytree(data, copy)
    (copy / path).write_bytes(content)
    try:
        node.spawn()
        connection = lab.connect(node, 10)
        if connection is None:
            text = node.log.read_text(errors="replace")
            named = path.name in text
            panics = [("panic", line) for line in node.panics()]
            return ("refused", panics) if named else ("refused", panics + [("unnamed", f"it ended without naming the file: {node.tail(3)}")])
        wait_for_pass(node)
        faults = list(told.faults(connection))
        corrupt = [words for what, words in faults if what == "refused" and words.endswith("error 2")]
        beside = []
        for words in corrupt:
            topic, partition = words.split(":")[0].rsplit("-", 1)
            beside += around(connection, node, told, topic, int(partition))
        connection.close()
        said = bool(node.errors())
        bad = [("panic", line) for line in node.panics()]
        outcome = "served"
        bad += beside
        for what, words in faults:
            if what == "refused" and words.endswith("error 2") and said:
                outcome = "quarantined"
            elif what == "refused" and words.endswith("error 56"):
                # KAFKA_STORAGE_ERROR.
                outcome = "seen by the reader"
            elif said and what not in ("foreign", "damaged"):
                outcome = "reported"
            else:
                bad.append((what, words))
        return outcome, bad
    except (brokers.BrokerFault, OSError, wire.Refused) as error:
        return "failed", [("failed", f"{type(error).__name__}: {error}")]
    finally:
        node.kill()


def main():
    """Damages all files, several at a time."""
    parser = argparse.ArgumentParser(prog="cargo xtask crash damage", description=__doc__.splitlines()[0])
    parser.add_argument("--only", help="only files with this text in their path")
    parser.add_argument("--plant", action="store_true", help="forge a record: succeeds only if the check sees it")
    chosen = parser.parse_args()
    began = time.monotonic()
    with install.alone("damage"):
        return run(chosen, lab.fresh(install.RUNS / "damage"), began)


def planted(base):
    """Changes the last value of a batch, and gives the batch a checksum that fits."""
    data, told = prepare(base / "stopped", True)
    path = min(data.glob("b-0/*.log"))
    content = bytearray(path.read_bytes())
    end = 12 + int.from_bytes(content[8:12], "big")
    content[end - 2] ^= 64
    content[17:21] = wire.crc32c(bytes(content[21:end])).to_bytes(4, "big")
    bad = one(base / "plant", data, told, path.relative_to(data), content)[1]
    served = [text for fault, text in bad if fault == "foreign"]
    lab.report("damage-plant", noticed=bool(served))
    print(f"a forged record was {'caught' if served else '✗ not caught'}: {served[:1]}", flush=True)
    return 0 if served else 1


def run(chosen, base, began):
    """Fills both log directories, and runs a broker on each damaged copy."""
    if chosen.plant:
        return planted(base)
    plan = []
    for state in ("stopped", "killed"):
        data, told = prepare(base / state, state == "stopped")
        taken = Counter()
        for path in sorted(path for path in data.rglob("*") if path.is_file() and path.name != ".lock"):
            inside = path.relative_to(data)
            if path.stat().st_size == 0 or (chosen.only and chosen.only not in str(inside)):
                continue
            alike = kind(inside), inside.parent if inside.suffix == ".log" else None
            taken[alike] += 1
            if chosen.only or taken[alike] <= OF_A_KIND:
                plan += [(state, data, told, inside, words, content) for words, content in damages(path)]
    print(f"{len(plan)} damaged copies", flush=True)
    table, found, known = defaultdict(Counter), [], Counter()

    def play(worker, case):
        _, data, told, path, _, content = case
        return one(base / f"w{worker}", data, told, path, content)

    def judge(case, seen):
        (state, _, _, path, words, _), (outcome, bad) = case, seen
        what = kind(path)
        for fault, text in bad:
            if (what, fault, words.split()[0]) in KNOWN:
                outcome = "known gap"
                known[what] += 1
            else:
                outcome = "fault"
                found.append(f"{state}, {path}, {words}: {fault}: {text}")
                print(f"✗ {found[-1][:700]}", flush=True)
        table[what][outcome] += 1

    lab.several(WORKERS, plan, play, judge)
    seconds = time.monotonic() - began
    for what, counts in sorted(table.items()):
        print(f"    {what:<40} {', '.join(f'{count} {outcome}' for outcome, count in sorted(counts.items()))}", flush=True)
    lab.report("damage", copies=len(plan), problems=len(found), known=sum(known.values()), seconds=round(seconds),
               kinds={what: dict(sorted(counts.items())) for what, counts in sorted(table.items())})
    print(f"{len(plan)} damaged copies, {len(found)} problems, {sum(known.values())} known gaps; {seconds:.0f} s", flush=True)
    return 1 if found or not plan else 0


if __name__ == "__main__":
    sys.exit(main())
