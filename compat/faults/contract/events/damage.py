"""Events of damage: a bit of a stored batch flips on a disk while its node is stopped. Then that node serves the backlog."""

import struct
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from faults.chaos.cluster import Unready
from faults.contract.events.event import Event, aim_at
from faults.contract.events.operators import move
from faults.contract.history import Span
from faults.contract.machine import Machine
from faults.contract.stage import Stage, Trouble
from faults.contract.ways import table
from faults.contract.ways.table import Way

DAMAGED = Trouble("damage", "damage", "walser_replicas_damaged")
REPAIRED = "The node repairs the batches from another replica. No trouble lasts."
# Positions in a batch: the last bytes of its base offset and of its leader epoch, which have no checksum.
OFFSET_POSITION, EPOCH_POSITION = 7, 15
# The base offset and the length.
PREFIX = struct.Struct(">qi")
# The readers try the damaged batches for so long.
TRYING_SECONDS = 5
# Finds the byte to flip in a batch, given the start of its lane's bodies.
Aim = Callable[[bytes, bytes], int]


def batches(segment: bytes) -> Iterator[tuple[int, bytes]]:
    """Each batch of a segment, with its position."""
    position = 0
    while position + PREFIX.size <= len(segment) and (length := PREFIX.unpack_from(segment, position)[1]):
        yield position, segment[position:position + PREFIX.size + length]
        position += PREFIX.size + length


def in_body(batch: bytes, start: bytes) -> int:
    """A reader that gets this body sees that nobody has sent it."""
    return batch.rindex(start)


def backlog_topics(stage: Stage) -> dict[str, Way]:
    """The topics in which the waiting lanes' messages are."""
    names = {"dead-letter": "dlq.{}", "queue-letter": "{}-dead"}
    return {names.get(way.name, "{}").format(way.lane(table.WAITING)): way for way in stage.ways if way.topics()}


def flip(stage: Stage, node: Machine, aim: Aim) -> dict[Path, bytes]:
    """Damages the last batch but one of each waiting lane. Returns the intact files; raises `Unready`."""
    intact: dict[Path, bytes] = {}
    for topic, way in backlog_topics(stage).items():
        start = f"{way.lane(table.WAITING)}#".encode()
        path = max(node.data.glob(f"{topic}-0/*.log"))
        segment = bytearray(intact.setdefault(path, path.read_bytes()))
        with_body = [(position, batch) for position, batch in batches(bytes(segment)) if start in batch]
        if len(with_body) < 2:
            raise Unready(f"{path} has no backlog to damage")
        position, batch = with_body[-2]
        segment[position + aim(batch, start)] ^= 1
        path.write_bytes(segment)
    return intact


def damage_one_replica(aim: Aim, stage: Stage, node: Machine) -> None:
    """Two intact replicas remain, so the readers have to get every message."""
    stage.rest()
    node.stop()
    flip(stage, node, aim)
    stage.tell("work")
    stage.whole()
    aim_at(stage, node)


def damage_only_replica(stage: Stage, node: Machine) -> None:
    """The readers get no false message. Then an operator puts the intact files back, as the guide says."""
    topics = backlog_topics(stage)
    move(stage, list(topics), [node])
    stage.rest()
    node.stop()
    intact = flip(stage, node, in_body)
    # Only Kafka's and HTTP's readers wait at a damaged range. The others pass it.
    passing = [way for way in topics.values() if way.protocol not in ("kafka", "http") or table.SHARES in way.progress_in]
    stage.give_up(Span(0, time.monotonic()), passing, lanes=(table.WAITING,))
    node.start()
    stage.tell("back")
    time.sleep(TRYING_SECONDS)
    stage.named(DAMAGED, node)
    stage.leave()
    node.stop()
    # A queue whose reader has passed the damage may have freed that segment.
    for path, segment in (it for it in intact.items() if it[0].exists()):
        with open(path, "r+b") as file:
            file.write(segment)
        for derived in path.with_suffix(".index"), path.with_suffix(".timeindex"), path.with_name("quarantine"):
            derived.unlink(missing_ok=True)
    node.start()
    stage.tell("work")
    move(stage, list(topics), [node, *stage.others(node)])


EVENTS = [
    Event("flipped-body", "A bit of a message flips in one replica.", partial(damage_one_replica, in_body), REPAIRED, leaves_whole=False),
    Event("flipped-offset", "A bit of a batch's offset flips in one replica.",
          partial(damage_one_replica, lambda *_: OFFSET_POSITION), REPAIRED, leaves_whole=False),
    Event("flipped-epoch", "A bit of a batch's leader epoch flips in one replica.",
          partial(damage_one_replica, lambda *_: EPOCH_POSITION), REPAIRED, leaves_whole=False),
    Event("flipped-only-replica", "A bit of a message flips in a topic's only replica, and an operator restores the file.",
          damage_only_replica, leaves_whole=False, needs_new=True),
]
