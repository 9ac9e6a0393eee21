"""A producer's p99 beside each kind of background work, as a ratio to its p99 without that work."""

import json
import os
import shutil
import statistics
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from functools import partial
from itertools import count

import confluent_kafka
from acknowledgements import NODES, WARM_SECONDS, generate
from servers import WORK, Servers
from stalls import LOAD, SECONDS

from harness import publishing
from harness.lab import expect, until

BUCKET = WORK / "bucket"
EXPORT = WORK / "export"
SETTINGS = {"log.retention.check.interval.ms": "500", "log.cleaner.backoff.ms": "500", "remote.log.manager.task.interval.ms": "500",
            "remote.storage.url": BUCKET.as_uri(), "balance.disk.max.percent": "99"}
SMALL_SEGMENTS = "segment.bytes=8388608"
# The second writer sends 10 MB a second, so one of its small segments is full about every second.
WRITER_RATE, WRITER_BODY, WRITER_KEYS = 100, os.urandom(100_000), 20
# Its first segments are closed by then.
WRITER_LEAD_SECONDS = 2
OLD_RECORDS = 500_000

# Goes on while its context lasts.
Work = Callable[[], AbstractContextManager[None]]


@contextmanager
def repeating(step: Callable[[], None]) -> Iterator[None]:
    """Runs a step again and again in another thread."""
    is_over = threading.Event()

    def repeat() -> None:
        while not is_over.is_set():
            step()

    with ThreadPoolExecutor() as pool:
        running = pool.submit(repeat)
        try:
            yield
        finally:
            is_over.set()
        running.result()


def succeed(servers: Servers, *words: str) -> str:
    """What a verb prints. It has to succeed."""
    done = servers.walser(*words)
    expect(" ".join(words), done.returncode and done.stderr, 0)
    return done.stdout


def size_of(servers: Servers, topic: str) -> int:
    """The bytes of a topic's segments on the first node."""
    size = 0
    for path in servers.nodes[0].data.rglob(f"{topic}-0/*.log"):
        with suppress(FileNotFoundError):
            size += path.stat().st_size
    return size


@contextmanager
def writer(servers: Servers, *settings: str) -> Iterator[None]:
    """A second writer on a new topic. With `settings`, it checks that their background work has freed the disk."""
    topic, numbers = f"written-{time.monotonic_ns()}", count()
    servers.create(topic, 1, *settings)
    producer = confluent_kafka.Producer({"bootstrap.servers": servers.bootstrap, "linger.ms": 0})
    began = time.monotonic()

    def send() -> None:
        number = next(numbers)
        producer.produce(topic, WRITER_BODY, str(number % WRITER_KEYS))
        producer.poll(0)
        time.sleep(max(began + number / WRITER_RATE - time.monotonic(), 0))

    with repeating(send):
        time.sleep(WRITER_LEAD_SECONDS)
        yield
    producer.flush()
    is_freed = size_of(servers, topic) < 0.8 * next(numbers) * len(WRITER_BODY)
    expect(f"background work with {settings}", is_freed, bool(settings))
    succeed(servers, "topic", "delete", "--yes", topic)


def evict(servers: Servers) -> None:
    """Drops the old topic from the page cache."""
    for path in (it for node in servers.nodes for it in node.data.rglob("old-*/*.log")):
        with path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def scan(servers: Servers) -> None:
    """Reads the old topic from the disk, as fast as the broker allows."""
    evict(servers)
    succeed(servers, "bench", "consume", "old")


def export(servers: Servers) -> None:
    """Exports the old topic to Parquet, as fast as the broker allows."""
    shutil.rmtree(EXPORT, ignore_errors=True)
    succeed(servers, "export", "old", f"--to={EXPORT}")


@contextmanager
def filling(servers: Servers) -> Iterator[None]:
    """Two nodes copy the old topic at the default rate."""
    succeed(servers, "topic", "alter", "old", f"--replication-factor={NODES}", "--no-wait")
    yield
    expect("the copies were complete too early", servers.is_in_sync("old"), False)
    until("the copies", lambda: servers.is_in_sync("old"), 300)
    succeed(servers, "topic", "alter", "old", "--replication-factor=1", "--yes")
    until("the removal", lambda: all(
        len(it["replicas"]) == 1 for it in json.loads(succeed(servers, "topic", "describe", "old"))[0]["partitions"]))


def p99_beside(servers: Servers, work: Work) -> float:
    """In milliseconds. The work of earlier runs has left the disk before this one begins."""
    time.sleep(1)
    os.sync()
    with work():
        return float(generate(servers.nodes[0].bootstrap, "live", LOAD, SECONDS)["latency"]["p99_us"]) / 1000


def table() -> publishing.Table:
    """A row for each kind of work. Runs with and without it take turns."""
    rows = [["background work", "p99 without it in ms", "p99 beside it in ms", "ratio"]]
    with ExitStack() as cleanup:
        BUCKET.mkdir(parents=True, exist_ok=True)
        for folder in (BUCKET, EXPORT):
            cleanup.callback(shutil.rmtree, folder, ignore_errors=True)
        servers = Servers("Walser", NODES, cleanup, settings=[SETTINGS] * NODES)
        servers.create("live", LOAD.partitions, "min.insync.replicas=2")
        succeed(servers, "topic", "create", "old", "--partitions=1", "--replication-factor=1")
        succeed(servers, "bench", "produce", "old", f"--records={OLD_RECORDS}", "--size=1000")
        generate(servers.nodes[0].bootstrap, "live", LOAD, WARM_SECONDS)

        plain = partial(writer, servers)
        kinds: dict[str, tuple[Work, Work]] = {
            "small segments roll and are deleted": (plain, partial(plain, SMALL_SEGMENTS, "retention.bytes=1")),
            "compaction": (plain, partial(plain, SMALL_SEGMENTS, "cleanup.policy=compact")),
            "uploads": (plain, partial(plain, SMALL_SEGMENTS, "remote.storage.enable=true", "local.retention.bytes=1")),
            "the scan of a backlog": (nullcontext, partial(repeating, partial(scan, servers))),
            "an export": (nullcontext, partial(repeating, partial(export, servers))),
            "the filling of new replicas": (nullcontext, partial(filling, servers)),
        }
        for title, pair in kinds.items():
            without, beside = zip(*([p99_beside(servers, work) for work in pair] for _ in range(publishing.REPEATS)), strict=True)
            ratio = statistics.median(beside) / statistics.median(without)
            rows.append([title, publishing.spread(without, 2), publishing.spread(beside, 2), f"{ratio:.1f}"])
            print(*rows[-1], sep=" | ", flush=True)
    return rows
