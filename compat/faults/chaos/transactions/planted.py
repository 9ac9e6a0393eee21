"""A made-up history and made-up replicas that are healthy, and one fault for every rule about transactions and tables.

`self_test` runs before every run of the cluster. The `spoil` functions plant a fault into the files of a real run.
"""

import struct
import tempfile
from pathlib import Path

from faults.chaos import places, replicas, tables
from faults.chaos.transactions import atomicity
from faults.chaos.transactions import history as histories
from harness.history import Trial, plant, prove_rules

# Transaction 1 commits and 2 aborts. The producer knows nothing of 3, which committed, and of 4, which did not.
# 5 and 6 are single writes, and 7 is one without an answer. Compaction has removed the key `c` before the final read.
HEALTHY = """
1 write 1 1 ledger-0 k put
1 write 2 1 table-0 a put
2 outcome 1 committed
3 write 3 2 ledger-0 k put
3 write 4 2 table-0 a delete
4 outcome 2 aborted
5 write 5 3 ledger-0 k put
5 write 6 3 ledger-1 k put
5 write 7 3 table-0 b put
6 write 8 4 ledger-1 k put
6 write 9 4 table-0 b put
7 write 10 5 table-0 c put
7 outcome 5 committed
8 write 11 6 table-0 c delete
8 outcome 6 committed
9 write 12 7 table-0 d put
10 got tail ledger-0 0 k 1
11 got tail ledger-0 4 k 5
12 got tail ledger-1 0 k 6
13 got tail table-0 0 a 2
14 got tail table-0 4 b 7
15 got tail table-0 8 c 10
16 got tail table-0 9 c -
20 stable ledger-0 6 6
21 got again ledger-0 0 k 1
22 got again ledger-0 4 k 5
23 got again ledger-1 0 k 6
24 got again table-0 0 a 2
25 got again table-0 4 b 7
"""

# What is planted -> the kind of the fault, the line it changes, and the lines instead; `&` stands for the old line.
PLANTED = {
    "an aborted record is read": ("aborted", "10 got tail ledger-0 0 k 1", "&\n10 got tail ledger-0 2 k 3"),
    "a committed record is lost": ("lost commit", "21 got again ledger-0 0 k 1\n", ""),
    "a tail skipped a committed record": ("lost commit", "10 got tail ledger-0 0 k 1\n", ""),
    "half of a transaction is read": ("torn", "23 got again ledger-1 0 k 6\n", ""),
    "a transaction committed in one topic only": ("torn", "14 got tail table-0 4 b 7", "&\n14 got tail table-0 6 b 9"),
    "a committed record is there twice": ("twice", "22 got again ledger-0 4 k 5", "&\n22 got again ledger-0 5 k 5"),
    "a record is in another partition": ("foreign", "12 got tail ledger-1 0 k 6", "&\n12 got tail ledger-1 1 k 5"),
    "a reader of transactions went back": ("back", "16 got tail table-0 9 c -", "&\n17 got tail table-0 8 c 10"),
    "the last stable offset is stuck": ("unstable", "20 stable ledger-0 6 6", "20 stable ledger-0 2 6"),
    "a deleted key returns": ("returned", "25 got again table-0 4 b 7", "&\n26 got again table-0 8 c 10"),
    "a key is lost": ("table", "25 got again table-0 4 b 7\n", ""),
    "an aborted tombstone deletes a key": ("table", "24 got again table-0 0 a 2", "&\n24 got again table-0 2 a -"),
}


def _batch(offset: int, key: str, value: str | None, attributes: int = 0) -> bytes:
    """A batch of one short record."""
    body = bytes([0, 0, 0, 2 * len(key)]) + key.encode()
    body += (b"\1" if value is None else bytes([2 * len(value)]) + value.encode()) + b"\0"
    rest = struct.pack(">ibIhiqqqhii", 0, 2, 0, attributes, 0, 0, 0, 7, 0, 0, 1) + bytes([2 * len(body)]) + body
    return struct.pack(">qi", offset, len(rest)) + rest


def _transaction(offset: int, key: str, value: str | None, marker: str) -> list[bytes]:
    return [_batch(offset, key, value, tables.TRANSACTIONAL),
            _batch(offset + 1, marker, "", tables.TRANSACTIONAL | tables.CONTROL)]


# `table-0` of the healthy history before compaction; the index of a batch is its offset.
LOG = [*_transaction(0, "a", "2", tables.COMMIT_KEY), *_transaction(2, "a", None, tables.ABORT_KEY),
       *_transaction(4, "b", "7", tables.COMMIT_KEY), *_transaction(6, "b", "9", tables.ABORT_KEY),
       _batch(8, "c", "10"), _batch(9, "c", None)]
COMPACTED = {2, 3, 6, 7, 8, 9}
# What is planted -> the kind of the fault, the topic, and the offsets that the second replica lacks.
PLANTED_REPLICAS = {
    "a replica missed a tombstone": ("returned", "table", {9}),
    "a replica missed an abort marker": ("table", "table", {3}),
    "a replica has a transaction without an end": ("replica", "table", {7}),
    "replicas of an internal topic give different tables": ("replica", "__consumer_offsets", {9}),
    "replicas of a topic that is not compacted differ": ("replica", "ledger", COMPACTED),
    "a replica is empty": ("replica", "ledger", set(range(len(LOG)))),
}


def _kinds(text: str, copies: atomicity.Replicas) -> set[str]:
    return {fault.kind for fault in atomicity.faults(histories.History().add_all(text.strip().splitlines()), copies)}


def _replica_kinds(topic: str, lacking: set[int], end: int = len(LOG), log_start: int = 0) -> set[str]:
    """The faults of two replicas, of which the second lacks some offsets."""
    with tempfile.TemporaryDirectory() as directory:
        disks = {node: Path(directory, str(node)) for node in (1, 2)}
        for node, disk in disks.items():
            (disk / f"{topic}-0").mkdir(parents=True)
            kept = [batch for offset, batch in enumerate(LOG) if node == 1 or offset not in lacking]
            (disk / f"{topic}-0" / "0.log").write_bytes(b"".join(kept))
            if log_start:
                (disk / f"{topic}-0" / f"{log_start}.start").touch()
        found, copies = replicas.compare(disks, {(topic, 0): end}, {(topic, 0): (1, 2)})
    return _kinds(HEALTHY, copies) | {fault.kind for fault in found}


def self_test() -> int:
    """Fails unless the rules find every planted fault, and none in what is healthy; returns their number."""
    false_alarms = _replica_kinds("table", COMPACTED) | _replica_kinds("__consumer_offsets", COMPACTED) | _replica_kinds("ledger", set())
    false_alarms |= _replica_kinds(places.SHARE_STATE, {0, 1, 2, 3}, log_start=4)

    trials = {what: Trial(kind, _replica_kinds(topic, lacking)) for what, (kind, topic, lacking) in PLANTED_REPLICAS.items()}
    trials["all replicas end too early"] = Trial("replica", _replica_kinds("ledger", set(), len(LOG) + 1))
    trials["a replica lacks the record at its log start"] = Trial("replica", _replica_kinds(places.SHARE_STATE, {0, 1, 2, 3, 4}, log_start=4))
    for what, (kind, old, new) in PLANTED.items():
        trials[what] = Trial(kind, _kinds(plant(HEALTHY, old, new.replace("&", old)), {}))
    return prove_rules(false_alarms, trials)


def _append(directory: Path, *lines: str) -> None:
    """Adds events in a file that is read last."""
    (directory / histories.DIRECTORY / "z.history").write_text("".join(f"0 {line}\n" for line in lines), encoding="utf-8")


def spoil_outcome(directory: Path) -> None:
    """Says of a committed transaction that it was aborted."""
    history = histories.load(directory)
    write = history.writes[history.reads[histories.AGAIN]["ledger-0"][-1].value or ""]
    _append(directory, f"outcome {write.transaction} {histories.ABORTED}")


def spoil_table(directory: Path) -> None:
    """Says of a key in the final table that it was deleted."""
    key = min(tables.table(histories.load(directory).reads[histories.AGAIN]["table-0"]))
    _append(directory, f"write 0 0 table-0 {key} {histories.DELETE}", f"outcome 0 {histories.COMMITTED}")
