"""Measures the export against `walser bench consume`, and a live consumer beside it. Writes docs/benchmarks/export.md."""

import argparse
import json
import os
import shutil
import statistics
import subprocess
import sys
import threading
import time
from contextlib import ExitStack
from pathlib import Path

sys.path[0] = str(Path(__file__).resolve().parents[2] / "compat")

from harness import brokers, install, publishing
from harness.lab import Lab, expect
from harness.publishing import spread

REPEATS, TOPIC_BYTES, LIVE_RATE, LIVE_SECONDS = 3, 500_000_000, 500, 6
FORMS = {"Parquet": [], "Parquet, `--compression none`": ["--compression=none"], "NDJSON": ["--format=ndjson"]}
BESIDE = {"no export": None, "export at full speed": [], "export with `--rate 50MiB`": ["--rate=50MiB"]}


def export(lab: Lab, topic: str, flags: list[str]) -> list[str]:
    """The arguments for an export into an empty folder."""
    shutil.rmtree(lab.work / "lake", ignore_errors=True)
    return ["export", topic, f"--to={lab.work / 'lake'}", *flags]


def speed(lab: Lab, size: int, count: int) -> list[list[str]]:
    """The rows for records of one size. Each time is that of the whole command."""
    topic = f"bytes-{size}"
    lab.walser("bench", "produce", topic, f"--records={count}", f"--size={size}")
    rates: dict[str, list[float]] = {name: [] for name in ("`bench consume`", *FORMS)}
    for _ in range(REPEATS):
        for name, found in rates.items():
            arguments = export(lab, topic, FORMS[name]) if name in FORMS else ["bench", "consume", topic]
            os.sync()
            began = time.monotonic()
            done = lab.run(*arguments)
            found.append(count * size / 1e6 / (time.monotonic() - began))
            expect(name, done.stderr if done.returncode else json.loads(done.stdout)["records"], count)
    consume = statistics.median(rates["`bench consume`"])
    return [[f"{size:,}", name, spread(found, 0), f"{statistics.median(found) / consume:.2f}"] for name, found in rates.items()]


def disk_speed(lab: Lab, size: int) -> float:
    """MB/s for writing a file into the page cache, and then syncing it."""
    block, began = os.urandom(1 << 20), time.monotonic()
    with open(lab.work / "probe", "wb") as file:
        file.writelines([block] * (size >> 20))
        file.flush()
        os.fsync(file.fileno())
    seconds = time.monotonic() - began
    (lab.work / "probe").unlink()
    return size / 1e6 / seconds


def live_p99(lab: Lab, flags: list[str] | None, seconds: float) -> float:
    """Milliseconds from sending to receiving, while exports run one after the other."""
    from confluent_kafka import OFFSET_END, Consumer, Producer, TopicPartition

    client = {"bootstrap.servers": lab.brokers.bootstrap, "socket.nagle.disable": True}
    producer, consumer = Producer(client | {"linger.ms": 0}), Consumer(client | {"group.id": "unused", "enable.auto.commit": False})
    consumer.assign([TopicPartition("live", 0, OFFSET_END)])
    while consumer.poll(0.1) is None:
        producer.produce("live", b"0")
    done, count, codes = threading.Event(), int(seconds * LIVE_RATE), set()

    def send() -> None:
        began = time.monotonic()
        for number in range(count):
            time.sleep(max(0, began + number / LIVE_RATE - time.monotonic()))
            producer.produce("live", str(time.monotonic()).encode())

    def load() -> None:
        while flags is not None and not done.is_set():
            command = [str(brokers.Broker.binary), *export(lab, "bytes-1000", flags), "-b", lab.brokers.bootstrap]
            with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
                while process.poll() is None and not done.wait(0.02):
                    pass
                codes.add(process.poll() or 0)
                process.kill()

    threads = [threading.Thread(target=it, daemon=True) for it in (send, load)]
    for thread in threads:
        thread.start()
    latencies: list[float] = []
    while len(latencies) < count and (record := consumer.poll(30)) is not None:
        if sent := float(record.value() or 0):
            latencies.append(1000 * (time.monotonic() - sent))
    done.set()
    for thread in threads:
        thread.join()
    producer.flush(30)
    consumer.close()
    expect("received records, and failed exports", (len(latencies), codes - {0}), (count, set()))
    return statistics.quantiles(latencies, n=100)[-1]


def main() -> None:
    """Publishes a run of the full size, and prints any other."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser to measure")
    parser.add_argument("--scale", type=float, default=1, help="multiplies the numbers of records")
    options = parser.parse_args()
    if Path(sys.prefix) != install.PYTHON_CLIENTS.ready():
        os.execv(install.PYTHON, [str(install.PYTHON), *sys.argv])
    brokers.Broker.binary = options.binary.resolve()
    total = int(TOPIC_BYTES * options.scale)
    broken = publishing.obstacles(brokers.Broker.binary, REPEATS, is_warm=True) if options.scale == 1 else ["it is scaled"]
    with install.alone("export-bench"), ExitStack() as cleanup:
        cleanup.callback(shutil.rmtree, install.RUNS / "export-bench", ignore_errors=True)
        lab = Lab(install.RUNS / "export-bench", 1, cleanup, [])
        lab.start()
        disk = [["command", "MB/s"], ["writing and syncing one file", f"{disk_speed(lab, total):,.0f}"]]
        rows = [row for size in (100, 1000) for row in speed(lab, size, total // size)]
        lab.walser("topic", "create", "live", "--partitions=1")
        found: dict[str, list[float]] = {name: [] for name in BESIDE}
        for _ in range(REPEATS):
            for name, flags in BESIDE.items():
                found[name].append(live_p99(lab, flags, max(1, LIVE_SECONDS * options.scale)))
    speeds = [["bytes in a value", "command", "MB/s", "share of `bench consume`"], *rows]
    live = [["beside it", "p99 in ms"], *([name, spread(values, 1)] for name, values in found.items())]
    publishing.publish("export", [disk, speeds, live], publishing.circumstances(), broken)


if __name__ == "__main__":
    main()
