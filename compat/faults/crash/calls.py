"""Makes each system call of the broker on its log directory fail once: `cargo xtask crash calls`.

The broker goes through a short life: start, topics, small and large records, a checkpoint, a roll, a deletion, a clean
stop. This life is repeated for each call index, once with EIO at that call, and once with ENOSPC at that call and all
later ones that need space. The broker must not panic. After a restart on a healthy disk, every acknowledged record
must be there.
"""

import errno
import itertools
import sys
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT))

from faults.crash import lab, lives, wire  # noqa: E402
from harness import brokers  # noqa: E402

# EIO at one call only; ENOSPC at one call and all later ones that need space.
EIO = lives.Fault("EIO", errno.EIO, 0)
NO_ROOM = lives.Fault("ENOSPC", errno.ENOSPC, 1)


def life(node, told):
    """One life of the broker. A request that fails is not repeated."""
    counter = itertools.count()
    connection = None

    def attempt(work, *arguments):
        nonlocal connection
        try:
            if connection is None:
                connection = lab.connect(node, 3)
            if connection is not None:
                work(*arguments)
                return True
        except wire.Refused:
            pass
        except OSError:
            connection = None
        return False

    def produce(topic, partition, size=0, count=1):
        told.produce(connection, topic, partition, [lives.value(next(counter), size) for _ in range(count)])

    def create(topic, partitions):
        connection.create(topic, partitions, [("segment.bytes", "1048576")])

    def delete(topic):
        # Without an answer it may exist or not, so it is not checked.
        told.deleted.add(topic)
        connection.delete(topic)

    node.spawn()
    made = [attempt(create, "a", 2), attempt(create, "b", 1)]
    for _ in range(2):
        for topic, partition in (("a", 0), ("a", 1), ("b", 0)):
            if made[topic == "b"]:
                attempt(produce, topic, partition, 0, 3)
    for n in range(4):
        if made[0]:
            attempt(produce, "a", 0, 300_000)
            attempt(produce, "a", 1, 100 * n)
    # Long enough for a checkpoint or two.
    time.sleep(0.25)
    attempt(delete, "b")
    if made[0]:
        attempt(produce, "a", 0, 0, 2)
    if node.ended() is None:
        try:
            node.stop()
        except brokers.BrokerFault:
            # After a fault it may end with an exit code other than 0.
            pass
    node.kill()


def one(work, nth, fault, plant=False):
    """One life with one fault; returns (problems, number of calls, failed calls, acknowledged records)."""
    node = lives.Node(work)
    node.breaks(node.data, nth, fault)
    told = lab.Told()
    problems = []
    try:
        life(node, told)
        problems += [f"panic: {line}" for line in node.panics()]
        node.heals()
        if plant:
            for file in [*node.data.glob("journal/*.journal"), *node.data.glob("a-0/*.log")]:
                file.write_bytes(b"")
        node.start()
        connection = lab.connect(node)
        problems += [f"{kind}: {words}" for kind, words in told.faults(connection)]
        connection.create("after", 1)
        told.produce(connection, "after", 0, [b"after"])
        connection.close()
        node.stop()
        problems += [f"panic after the restart: {line}" for line in node.panics()]
    except (brokers.BrokerFault, OSError, wire.Refused, AttributeError) as error:
        problems.append(f"after the restart: {type(error).__name__}: {error}")
    finally:
        node.kill()
    return problems, *node.reported(), told.count()


def run(chosen, base, began):
    """Counts the calls in a life without a fault, then runs one life for each fault."""
    if chosen.plant:
        problems = one(base / "plant", 0, EIO, plant=True)[0]
        lab.report("calls-plant", noticed=bool(problems))
        print(f"the planted loss was {'caught' if problems else '✗ not caught'}: {problems[:1]}", flush=True)
        return 0 if problems else 1
    problems, total, _, records = one(base / "count", 0, EIO)
    if problems or not total:
        print(f"✗ problems without any fault ({total} calls): {problems}", flush=True)
        return 1
    # The number of calls varies a little from life to life.
    plan = lives.cases(chosen, total + 5, (EIO, NO_ROOM))
    print(f"{total} calls in a life that acknowledges {records} records; {len(plan)} lives with a fault", flush=True)

    def play(work, nth, fault):
        problems, _, failed, _ = one(work, nth, fault)
        return problems, failed

    return lives.play("calls", total, plan, play, base, began)


if __name__ == "__main__":
    sys.exit(lives.main("calls", __doc__, "empty the logs before the restart", run))
