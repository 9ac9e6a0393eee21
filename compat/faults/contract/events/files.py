"""Events of files: derived files of one replica are damaged while its node is stopped. Then that replica serves the backlog."""

import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from faults.chaos.cluster import Unready
from faults.contract.events.event import Event, aim_at
from faults.contract.machine import Machine
from faults.contract.stage import Stage
from harness import brokers

# Only sealed segments have index files, and only compacted and checked logs have checkpoints.
SEGMENT_SECONDS = 2
SETTINGS = (("log.roll.ms", f"{SEGMENT_SECONDS}000"), ("log.index.interval.bytes", "64"), ("log.scrub.interval.ms", "10000"))
# Files that are rebuilt together are in different groups, so that the repair of one does not hide another.
GROUPS = {
    "aborts": ("*/*.txnindex", "*/*.keys", "high-watermarks"),
    "times": ("*/*.timeindex", "*/*.snapshot", "cleaner-offset-checkpoint"),
    "offsets": ("*/*.index", "catalogue", "scrub-checkpoint"),
}
TIME_INDEX_ENTRY_BYTES = 12


def cut_short(path: Path) -> None:
    """Leaves the first half."""
    data = path.read_bytes()
    path.write_bytes(data[:len(data) // 2])


def flip(path: Path) -> None:
    """Flips a bit in the middle. In an index of times, it makes the newest time 35 years older."""
    data = bytearray(path.read_bytes())
    if data:
        data[len(data) - TIME_INDEX_ENTRY_BYTES + 2 if path.suffix == ".timeindex" else len(data) // 2] ^= 1
    path.write_bytes(data)


def damage(harm: Callable[[Path], None], patterns: tuple[str, ...], stage: Stage, node: Machine) -> None:
    """The backlog is in sealed segments by then."""
    # A segment is sealed by the first record after its time.
    time.sleep(SEGMENT_SECONDS)
    stage.go_on("before the damage")
    node.stop()
    found = {it: [path for path in node.data.glob(it) if "__cluster_metadata" not in path.parts] for it in patterns}
    if not found[patterns[0]]:
        raise Unready(f"node {node.number} has no file {patterns[0]}")
    for path in (path for paths in found.values() for path in paths):
        harm(path)
    try:
        node.start()
    except brokers.BrokerFault:
        # A node may refuse to start if it names the file. The operator then removes that.
        named = [path for paths in found.values() for path in paths if str(path) in node.tail(3)]
        if not named:
            raise
        node.kill()
        named[0].unlink()
    stage.whole()
    aim_at(stage, node)


HARMS: list[tuple[str, str, Callable[[Path], None]]] = [
    ("removed", "are removed", Path.unlink), ("short", "are cut short", cut_short), ("flipped", "have a flipped bit", flip)]
EVENTS = [
    Event(f"{name}-{group}", f"{', '.join(f'`{Path(it).name}`' for it in patterns)} of one replica {what}",
          partial(damage, harm, patterns), settings=SETTINGS,
          no_trouble="The node rebuilds the files, or names one and does not start. No trouble lasts.")
    for name, what, harm in HARMS
    for group, patterns in GROUPS.items()
]
