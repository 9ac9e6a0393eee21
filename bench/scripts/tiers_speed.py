"""Prints how fast tiered storage is. It judges no figure. Except in `bad_night`, the nodes talk to SeaweedFS without the proxy."""

import argparse
import json
import shutil
import subprocess
import sys
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "compat"))

from harness import brokers, environments, install

environments.activate(environments.of("tools/tiers", "tiers"))

from harness.lab import expect, until
from harness.publishing import REPEATS, anonymous_bytes, circumstances, spread
from tools.tiers.nights import bad_night
from tools.tiers.site import EARLIEST, EARLIEST_LOCAL, Site, beside, produce
from tools.tiers.store import BUCKET, KEY, SECRET, running_store

GIGABYTES_READ, GIGABYTES_JOINED, SECONDS = 2, 20, 6
UPLOAD_SECONDS = 60
# Records of 1,000 bytes.
GIGABYTE = 1_000_000
SEGMENTS = f"segment.bytes={64 << 20}"


def start(site: Site) -> str:
    """Starts the nodes. Returns the URL of the server."""
    url = f"http://127.0.0.1:{site.store.port}"
    site.start({"remote.storage.endpoint": url})
    return url


def fill(site: Site, gigabytes: range) -> None:
    """Writes the topic `history`. It waits for the uploads after each gigabyte, so that the disks stay small."""
    for count in gigabytes:
        produce(site, "history", f"--records={GIGABYTE}")
        until("the uploads", lambda: site.offset("history", EARLIEST_LOCAL) >= (count + 0.7) * GIGABYTE, 600)  # noqa: B023


def report(figures: list[dict[str, float]]) -> None:
    """Prints the rows of a table."""
    print(circumstances("SeaweedFS 4.18"))
    for name in figures[0]:
        values = [it[name] for it in figures]
        print(f"| {name} | {spread(values, 0 if max(values) >= 100 else 2)} |")


def speed(site: Site) -> None:
    """A cold reader beside a plain download, and a producer's delay beside it."""
    url, figures = start(site), []
    site.create("history", SEGMENTS)
    site.walser("topic", "create", "live", "--partitions=1")
    fill(site, range(GIGABYTES_READ))
    objects, count = site.objects(), site.offset("history", EARLIEST_LOCAL)
    (listing := site.work / "urls").write_text("".join(f"url={url}/{BUCKET}/{it}\noutput=/dev/null\n" for it in objects))

    def download(*words: str) -> float:
        began = time.monotonic()
        subprocess.run(["curl", "--silent", "--fail", "--fail-early", "--noproxy", "*", "--aws-sigv4", "aws:amz:us-east-1:s3", "--user",
                        f"{KEY}:{SECRET}", "--config", listing, *words], check=True, stderr=subprocess.DEVNULL)
        return sum(objects.values()) / (time.monotonic() - began) / 1e6

    def read() -> float:
        (done := site.run("bench", "consume", "history", f"--records={count}")).check_returncode()
        return float(json.loads(done.stdout)["bytes_per_s"]) / 1e6

    def p99() -> float:
        return float(produce(site, "live", "--rate=1000", f"--duration={SECONDS}s")["latency_ms"]["p99"])

    download()
    for _ in range(REPEATS):
        found = {"MB/s of a download, one object at a time": download(),
                 "MB/s of a download, four at a time": download("--parallel", "--parallel-max", "4"), "MB/s of a cold reader": read()}
        found["the reader to the faster download"] = found["MB/s of a cold reader"] / max(list(found.values())[:2])
        found["MB of the node after that"] = anonymous_bytes(site.nodes[0].process.pid) / 1e6
        found["ms of a producer's p99, alone"] = alone = p99()
        with beside(read):
            found["times that beside a cold reader"] = p99() / alone
        figures.append(found)
    report(figures)


def uploads(site: Site) -> None:
    """A producer's delay beside a writer whose topic is tiered, and beside one whose segments are only deleted."""
    start(site)
    site.walser("topic", "create", "live", "--partitions=1")

    def p99_beside(*settings: str) -> float:
        topic = f"load-{time.monotonic_ns()}"
        site.create(topic, SEGMENTS, *settings)
        produce(site, topic, "--records=70000")

        with beside(partial(produce, site, topic, "--rate=30000", f"--duration={UPLOAD_SECONDS + 1}s")):
            delays = produce(site, "live", "--rate=1000", f"--duration={UPLOAD_SECONDS}s")["latency_ms"]

        local_start = max(site.offset(topic, EARLIEST), site.offset(topic, EARLIEST_LOCAL))
        expect("whether most segments have left the disk", local_start > 20_000 * UPLOAD_SECONDS, True)
        site.walser("topic", "delete", topic, "--yes")
        until("the deletion of the objects", lambda: not site.objects())
        return float(delays["p99"])

    figures = []
    for _ in range(REPEATS):
        control = p99_beside("remote.storage.enable=false", "retention.bytes=1")
        tiered = p99_beside()
        figures.append({"ms of a producer's p99 beside a writer of 30 MB/s": control, "times that if the writer's topic is tiered": tiered / control})
    report(figures)


def join(site: Site) -> None:
    """A node with an empty folder takes its place again."""
    start(site)
    site.create("history", SEGMENTS, "local.retention.bytes=200000000")
    figures = []
    for gigabytes in (range(1), range(1, GIGABYTES_JOINED)):
        fill(site, gigabytes)
        print(f"| MB of the leader with {gigabytes.stop} GB | {anonymous_bytes(site.leader('history').process.pid) / 1e6:.0f} |")
    for _ in range(REPEATS):
        leader = site.leader("history")
        node = next(it for it in reversed(site.nodes) if it is not leader)
        node.kill()
        shutil.rmtree(node.data)
        node.join, node.settings = leader.bootstrap, node.settings | {"node.id": str(site.nodes.index(node) + 1)}
        until("the node's absence", lambda: "node_down" in site.findings(leader))  # noqa: B023
        seconds = node.start() + site.brokers.settle()
        size = sum(it.stat().st_size for it in node.data.glob("history-0/*.log"))
        expect("whether it has copied the local part", size > 1e8, True)
        figures.append({f"seconds until an empty node is in sync, with {GIGABYTES_JOINED} GB of history": seconds, "MB that it has copied": size / 1e6})
    report(figures)


# Each part, and its number of nodes.
PARTS = {"speed": (speed, 1), "uploads": (uploads, 1), "join": (join, 3), "bad_night": (bad_night, 1)}


def main() -> None:
    """Runs each chosen part on new nodes."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser to measure")
    parser.add_argument("--store", type=Path, default=install.RUNS / "tiers", help="where SeaweedFS gets its folder, such as /dev/shm")
    parser.add_argument("parts", nargs="+", choices=PARTS)
    options = parser.parse_args()
    brokers.Broker.binary = options.binary.resolve()

    with install.alone("tiers"), running_store(options.store / "seaweedfs") as store:
        for name in options.parts:
            measure, size = PARTS[name]
            with ExitStack() as cleanup:
                site = Site(install.RUNS / "tiers" / name, size, store, cleanup)
                measure(site)
                site.finish()


if __name__ == "__main__":
    main()
