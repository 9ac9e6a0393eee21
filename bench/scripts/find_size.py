"""Measures the time to find one key among 100 million records, and the index's share of the disk.

Writes docs/benchmarks/finding.md.
"""

import argparse
import http.client
import json
import random
import shutil
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "compat"))

from harness import brokers, install, publishing
from harness.lab import Lab, expect, until
from harness.publishing import Table

WORK = install.RUNS / "find-size"
SMALL_RECORDS, LARGE_RECORDS, PARTITIONS = 100_000_000, 1_000_000, 8
# The records that are made from one template.
BLOCK = 10_000
# One producer is slower than the broker.
PRODUCERS = 2
VALUE_BYTES = 1000
SEARCHES, COMMANDS = 200, 20
# The broker leaves up to 64 KiB at the end of a log without an index.
TAIL_BYTES = 64 << 10
SECONDS_MAX = 600


def report(text: str) -> None:
    """Shows progress apart from the figures."""
    print(text, file=sys.stderr, flush=True)


def key_of(number: int) -> str:
    """A key of 12 bytes."""
    return f"k-{number:010}"


class IndexedTopic:
    """The topic `t` with an index of keys, on a new node."""

    def __init__(self, cleanup: ExitStack) -> None:
        cleanup.callback(shutil.rmtree, WORK, ignore_errors=True)
        self.lab = Lab(WORK, 1, cleanup, [])
        self.broker = self.lab.brokers
        self.broker.ready_seconds_max = self.broker.stop_seconds_max = SECONDS_MAX
        # The default. With the short interval of the harness, each search would have to open idle logs again.
        self.lab.start({"log.retention.check.interval.ms": "300000"})
        cleanup.callback(lambda: expect("errors in the log", self.broker.complaints(), []))
        self.lab.walser("topic", "create", "t", f"--partitions={PARTITIONS}", "--config=key.index.enable=true")
        self.http = http.client.HTTPConnection(self.lab.http[0], timeout=SECONDS_MAX)
        cleanup.callback(self.http.close)

    def load(self, count: int, line: Callable[[str], str], option: str) -> None:
        """Sends a line for each key from 0 to before `count` through the command line."""
        def produce(first: int) -> int:
            with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL) as producer:
                assert producer.stdin
                for block in range(first, count // BLOCK, PRODUCERS):
                    producer.stdin.write(template.replace(b"@@@@@@", b"%06d" % block))
            return producer.returncode

        # Replacing a part of a template is much faster than formatting each line.
        template = "".join(line(f"k-@@@@@@{it:04}") for it in range(BLOCK)).encode()
        command = [str(brokers.Broker.binary), "topic", "produce", "t", option, "--quiet", "-b", self.broker.bootstrap]
        with ThreadPoolExecutor(PRODUCERS) as pool:
            expect("the exit codes of the producers", set(pool.map(produce, range(PRODUCERS))), {0})

    def files(self, suffix: str) -> list[Path]:
        """The files of the topic."""
        return list(self.broker.data.glob(f"t-*/*{suffix}"))

    def log_bytes(self) -> int:
        """The size of the records."""
        return sum(it.stat().st_size for it in self.files(".log"))

    def index_bytes(self) -> int:
        """The blocks of the index."""
        return sum(it.stat().st_blocks * 512 for it in self.files(".keys"))

    def wait_for_index(self, count: int) -> float:
        """Returns the seconds until the names of the files cover all records but the ends of the logs."""
        def is_complete() -> bool:
            runs = [it.name.split(".") for it in self.files(".keys")]
            return count - tails <= sum(int(end) - int(first) for first, end, _ in runs) <= count

        tails, began = PARTITIONS * TAIL_BYTES * count // self.log_bytes(), time.monotonic()
        until("the index", is_complete, SECONDS_MAX)
        seconds = time.monotonic() - began
        # The last round may still write and remove files.
        time.sleep(2)
        return seconds

    def by_http(self, key: str) -> list[str]:
        """The keys of the records that the API finds."""
        self.http.request("GET", f"/api/v1/topics/t/records?key={key}&budget_ms=10000")
        answer = json.loads(self.http.getresponse().read())
        expect("why the search has stopped", answer.get("stopped", answer), "end")
        return [it["key"] for it in answer["records"]]

    def by_command(self, key: str) -> list[str]:
        """The keys of the records that the command line finds."""
        return [json.loads(it)["key"] for it in self.lab.run("message", "find", "t", "--key", key).stdout.splitlines()]


def timed(title: str, search: Callable[[str], list[str]], numbers: list[int], count: int) -> list[str]:
    """A row with the times of searches."""
    times = []
    for number in numbers:
        began, key = time.monotonic(), key_of(number)
        found = search(key)
        times.append((time.monotonic() - began) * 1000)
        expect(f"the records with {key}", found, [key] * (number < count))
    times.sort()
    return [title, str(len(times)), *(f"{it:.1f}" for it in (statistics.median(times), times[len(times) * 99 // 100], times[-1]))]


def scaled(count: int, scale: float) -> int:
    """A number of whole blocks."""
    return max(1, round(count * scale / BLOCK)) * BLOCK


def search_time(scale: float) -> list[Table]:
    """The time of a search among many small records."""
    count, dice = scaled(SMALL_RECORDS, scale), random.Random(1)
    with ExitStack() as cleanup:
        topic, began = IndexedTopic(cleanup), time.monotonic()
        topic.load(count, lambda key: f"{key}:v\n", "--key-separator=:")
        load_seconds = time.monotonic() - began
        report(f"{count:,} records after {load_seconds:.0f} s")
        lag_seconds = topic.wait_for_index(count)
        rows = [["search", "searches", "median in ms", "p99 in ms", "slowest in ms"],
                timed("HTTP API", topic.by_http, dice.sample(range(count), SEARCHES), count),
                timed("HTTP API, a key that no record has", topic.by_http, dice.sample(range(count, 2 * count), SEARCHES), count),
                timed("`walser message find`", topic.by_command, dice.sample(range(count), COMMANDS), count)]
        topic.http.close()
        topic.broker.stop()
        topic.lab.start()
        rows.append(timed("HTTP API, the first search after a restart", topic.by_http, [dice.randrange(count)], count))
        log, index = topic.log_bytes(), topic.index_bytes()
        return [rows, [["records", "log in MiB", "index in MiB", "index to log in %", "files",
                        "seconds to load", "further seconds to index"],
                       [f"{count:,} small", f"{log / 2**20:,.0f}", f"{index / 2**20:,.0f}", f"{100 * index / log:.0f}",
                        str(len(topic.files(".keys"))), f"{load_seconds:.0f}", f"{lag_seconds:.1f}"]]]


def disk_share(scale: float) -> list[Table]:
    """The size of the index beside that of records of 1 KB."""
    def line(key: str) -> str:
        return json.dumps({"value": "v" * VALUE_BYTES, "headers": {"rocketmq.id": "0" * 20 + key, "rocketmq.key": key}}) + "\n"

    count = scaled(LARGE_RECORDS, scale)
    with ExitStack() as cleanup:
        topic = IndexedTopic(cleanup)
        topic.load(count, line, "--json")
        topic.wait_for_index(count)
        expect("the record with an id", topic.lab.walser("message", "find", "t", "--id", "0" * 20 + key_of(7))["value"][0], "v")
        log, index = topic.log_bytes(), topic.index_bytes()
    return [[["records", "log in MiB", "index in MiB", "index to log in %"],
             [f"{count:,} large", f"{log / 2**20:,.0f}", f"{index / 2**20:.1f}", f"{100 * index / log:.2f}"]]]


MEASUREMENTS: dict[str, Callable[[float], list[Table]]] = {"time": search_time, "share": disk_share}


def main() -> None:
    """Publishes a complete run, and prints any other."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser to measure")
    parser.add_argument("--scale", type=float, default=1, help="multiplies the numbers of records")
    parser.add_argument("--only", choices=MEASUREMENTS, nargs="+", default=list(MEASUREMENTS))
    options = parser.parse_args()
    brokers.Broker.binary = options.binary.resolve()
    with install.alone("find-size"):
        is_complete = options.scale == 1 and options.only == list(MEASUREMENTS)
        broken = publishing.obstacles(brokers.Broker.binary, SEARCHES, is_warm=True) if is_complete else ["it is partial or scaled"]
        tables = [table for name in options.only for table in MEASUREMENTS[name](options.scale)]
    publishing.publish("finding", tables, publishing.circumstances(), broken)


if __name__ == "__main__":
    main()
