"""The disks of three nodes stall in turn, while producers send at a fixed rate."""

import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from functools import partial
from itertools import cycle
from pathlib import Path

from acknowledgements import NODES, WARM_SECONDS, Load, Run, produce, publish
from servers import WORK, Servers
from slow_nodes import EVENTS, FAULT_FILES, HEALTHY, environments

from harness import publishing, rabbitmq
from harness.ports import free_port

# The window is larger than what a connection sends during a stall.
LOAD = Load("1 KB, 1,000 a second", 3, 50, rate=1000)
SECONDS = 6
STALL_SECONDS = 0.06
# One disk stalls in each such period.
PERIOD_SECONDS = 1
FIGURES = {"median": "p50_us", "p99": "p99_us"}

# Stalls while its context lasts.
Disk = Callable[[], AbstractContextManager[None]]
# By their names. Each holds while its context lasts.
Conditions = dict[str, Callable[[], AbstractContextManager[None]]]


@contextmanager
def hung_syncs(faults: Path) -> Iterator[None]:
    """The syncs of one node hang."""
    EVENTS["syncs hang"].save(faults)
    yield
    HEALTHY.save(faults)


@contextmanager
def in_turn(disks: Iterable[Disk]) -> Iterator[None]:
    """One disk after the other stalls for a moment."""
    is_over = threading.Event()

    def stall_in_turn() -> None:
        for stalled in cycle(disks):
            if is_over.wait(PERIOD_SECONDS - STALL_SECONDS):
                return
            with stalled():
                is_over.wait(STALL_SECONDS)

    thread = threading.Thread(target=stall_in_turn)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()


CONDITIONS: Conditions = {"healthy": nullcontext, "stalls": partial(in_turn, [partial(hung_syncs, it) for it in FAULT_FILES])}
COLUMNS = [f"{condition}: {figure} in ms" for condition in CONDITIONS for figure in FIGURES]


def row(title: str, run: Run, conditions: Conditions = CONDITIONS) -> list[str]:
    """The latencies under each condition."""
    run(LOAD, WARM_SECONDS)
    cells = [title]
    for condition in conditions.values():
        with condition():
            latencies = [run(LOAD, SECONDS)["latency"] for _ in range(publishing.REPEATS)]
        cells += [publishing.spread([it[key] / 1000 for it in latencies], 2) for key in FIGURES.values()]
    print(*cells, sep=" | ", flush=True)
    return cells


def table(names: list[str]) -> publishing.Table:
    """A row for each server and protocol."""
    WORK.mkdir(parents=True, exist_ok=True)
    rows = [["server", *COLUMNS]]
    for name in names:
        with ExitStack() as cleanup:
            if name == "RabbitMQ":
                nodes = rabbitmq.start_cluster(WORK, cleanup, environments())
                rows.append(row("RabbitMQ, quorum queues", partial(publish, [f"amqp://127.0.0.1:{it.ports['amqp']}" for it in nodes])))
                continue

            addresses = [f"127.0.0.1:{free_port()}" for _ in range(NODES)]
            servers = Servers(name, NODES, cleanup, environments(), settings=[{"amqp.listeners": it} for it in addresses])
            rows.append(row("Walser, Kafka's protocol", partial(produce, servers, [])))
            rows.append(row("the same with `sync.replicas=all`", partial(produce, servers, ["sync.replicas=all"])))
            rows.append(row("Walser, AMQP", partial(publish, [f"amqp://{it}" for it in addresses])))
    return rows
