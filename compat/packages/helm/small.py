"""One node with 256 MB and half a core, under more load than it can take. Its volume is on a real disk."""

import json
import re
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from harness.lab import expect
from packages.helm.chart import output_of
from packages.helm.release import Release, step

LIMITS = {"memory": "256M", "cpu": "500m"}
LIMIT_BYTES = 256 * 10**6
CLIENTS = 8


class Load(NamedTuple):
    """What each client writes. Together they write more than the node's memory holds."""

    records: int
    record_bytes: int


LOADS = [Load(50_000, 1_000), Load(60, 900_000)]


def run(release: Release) -> None:
    with step("install one small node"):
        release.follow_notes(release.install({"replicas": 1, "resources": {"requests": LIMITS, "limits": LIMITS}}))
        release.until_whole(1)
    process = Path(f"/proc/{release.container(0).process_id()}")
    pod = release.kubelet.nodes()["walser-0"]
    expect("whether the node has seen its limit", "the memory limit lowers a default" in pod.log.read_text(), True)

    for load in LOADS:
        topic = f"load-{load.record_bytes}"
        total = CLIENTS * load.records
        release.walser("topic", "create", topic, "--partitions=8")
        seconds = side_by_side(release, "bench", "produce", topic, f"--records={load.records}", f"--size={load.record_bytes}")
        print(f"{CLIENTS} producers, records of {load.record_bytes} bytes: {total / seconds:.0f} records/s, "
              f"{total * load.record_bytes / seconds / 1e6:.1f} MB/s")

        [described] = json.loads(release.walser("topic", "describe", topic, "--output=json"))
        expect("the stored records", sum(it["end"] for it in described["partitions"]), total)
        seconds = side_by_side(release, "bench", "consume", topic)
        print(f"{CLIENTS} consumers, each of all records: {CLIENTS * total * load.record_bytes / seconds / 1e6:.1f} MB/s")

    expect("the restarts of the node", pod.restarts, 0)
    peak = re.search(r"VmHWM:\s+(\d+) kB", (process / "status").read_text())
    assert peak
    print(f"peak resident memory: {int(peak[1]) * 1024 / 1e6:.0f} MB of {LIMIT_BYTES / 1e6:.0f} MB")


def side_by_side(release: Release, *words: str) -> float:
    """Runs a command once for each client, and returns the seconds until all have succeeded."""
    began = time.monotonic()
    with ThreadPoolExecutor(CLIENTS) as pool:
        list(pool.map(lambda _: output_of(*release.command(*words)), range(CLIENTS)))
    return time.monotonic() - began
