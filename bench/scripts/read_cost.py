"""Measures what one node spends on a backlog that comes from the disk, and on one in the page cache.

The binaries take turns, so that a comparison of two releases comes from one run. Prints a table.
"""

import argparse
import os
import shutil
import subprocess
import sys
import time
from collections import defaultdict
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "compat"))

from harness import brokers, install, publishing

RECORD_BYTES, RECORDS = 1_000, 2_000_000
GIGABYTES = RECORD_BYTES * RECORDS / 1e9
# A node verifies no batch that is younger than two seconds.
FRESH_SECONDS = 3
PLACES = ("disk", "page cache")


def place_backlog(broker: brokers.Broker, place: str) -> None:
    """Evicts the segments from the page cache, or loads them into it."""
    for path in broker.data.glob("walser-bench-*/*.log"):
        with open(path, "rb") as segment:
            os.fsync(segment.fileno())
            os.posix_fadvise(segment.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            while place == "page cache" and segment.read(1 << 20):
                pass


def measure(binary: Path) -> dict[str, tuple[float, float]]:
    """The node's CPU seconds for each GB, and the consumer's GB per second, by the place of the backlog."""
    def bench(*words: str) -> None:
        subprocess.run([binary, "bench", *words, "-b", broker.bootstrap], check=True, capture_output=True)

    brokers.Broker.binary = binary
    work = install.RUNS / "read-cost"
    work.mkdir(parents=True, exist_ok=True)
    broker = brokers.Broker(work)
    figures = {}
    try:
        broker.start()
        assert broker.process is not None
        bench("produce", f"--records={RECORDS}", f"--size={RECORD_BYTES}")
        time.sleep(FRESH_SECONDS)
        for place in PLACES:
            place_backlog(broker, place)
            cpu_before, began = publishing.cpu_seconds(broker.process.pid), time.monotonic()
            bench("consume")
            seconds = time.monotonic() - began
            figures[place] = (publishing.cpu_seconds(broker.process.pid) - cpu_before) / GIGABYTES, GIGABYTES / seconds
    finally:
        broker.kill()
        shutil.rmtree(work)
    return figures


def main() -> None:
    """Measures each binary, and prints a row for each place and binary."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binaries", type=Path, nargs="+", help="release builds of walser")
    binaries: list[Path] = parser.parse_args().binaries
    if not publishing.is_idle():
        sys.exit("the machine is not idle")

    runs: dict[tuple[str, str], list[tuple[float, float]]] = defaultdict(list)
    for binary in binaries * publishing.REPEATS:
        for place, figures in measure(binary.resolve()).items():
            runs[place, str(binary)].append(figures)

    print("| backlog | binary | CPU seconds per GB | GB per second |\n|---|---|--:|--:|")
    for (place, name), repeats in sorted(runs.items()):
        cpu, rate = zip(*repeats)
        print(f"| {place} | {name} | {publishing.spread(cpu, 2)} | {publishing.spread(rate, 2)} |")
    print(publishing.circumstances())


if __name__ == "__main__":
    main()
