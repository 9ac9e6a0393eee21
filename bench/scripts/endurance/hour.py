"""Three nodes take ten billion records a day, while retention deletes and one node after the other is killed."""

import json
import os
import statistics
import struct
import zlib
from contextlib import ExitStack
from pathlib import Path

from servers import WORK, Figures, Servers

from harness import publishing
from harness.lab import expect, until

RATE, PARTITIONS, WARM_SECONDS, DOWN_SECONDS = 116_000, 12, 60, 10
TOPIC_SETTINGS = ("min.insync.replicas=2", f"retention.bytes={200 << 20}", f"segment.bytes={64 << 20}")
PANELS = {"acknowledged": "acknowledged a second", "ack_p99_ms": "p99 of each second, ms", "memory": "memory of a node, MB",
          "disk": "disk of a node, GB"}


def cpu_so_far(servers: Servers) -> Figures:
    """Seconds of CPU time. They show whether the nodes, the clients, the disk or the host hold a run back."""
    names = ("user", "nice", "system", "idle", "iowait", "irq", "softirq", "steal")
    ticks = zip(names, Path("/proc/stat").read_text().split()[1:], strict=False)
    machine = {f"cpu_{name}": int(count) / os.sysconf("SC_CLK_TCK") for name, count in ticks}
    return machine | {f"cpu_node_{at}": publishing.cpu_seconds(it.process.pid) for at, it in enumerate(servers.nodes, 1) if it.process}


def run(name: str, seconds: int, kill_each: int) -> tuple[Figures, list[Figures]]:
    """The totals of a run, and the figures of each second. The first kill comes after half an interval."""
    with ExitStack() as cleanup:
        servers = Servers(name, 3, cleanup)
        servers.create("steady", PARTITIONS, *TOPIC_SETTINGS)
        series: list[Figures] = []
        totals: Figures = {}
        # A check that fails must not take the figures of an hour with it.
        cleanup.callback(lambda: (WORK / f"{name}.json").write_text(json.dumps([totals, series])))
        kills, cpu = 0, 0.0
        for line in servers.load("steady", "steady", PARTITIONS, RATE, min(WARM_SECONDS, seconds), seconds):
            if "second" not in line:
                totals |= line
                continue
            if not series:
                cpu -= sum(publishing.cpu_seconds(it.process.pid) for it in servers.nodes)
            series.append(line | cpu_so_far(servers) | {"memory": servers.megabytes_in_memory(), "disk": servers.gigabytes_on_disk()})
            turn, since = divmod(int(line["second"]) - kill_each // 2, kill_each)
            node = servers.nodes[turn % 3]
            if turn >= 0 and since == 0 and line["second"] + 2 * DOWN_SECONDS < seconds:
                until("all replicas to be in sync before a kill", lambda: servers.is_in_sync("steady"))
                kills, cpu = kills + 1, cpu + publishing.cpu_seconds(node.process.pid)
                node.kill()
            elif since == DOWN_SECONDS and node.process is None:
                node.spawn()
            if line["second"] % 60 == 0:
                print(name, series[-1], flush=True)
        until("all replicas to be in sync", lambda: servers.is_in_sync("steady"), 180)
        expect("nodes that have ended", [it.ended() for it in servers.nodes], [None] * 3)
        cpu += sum(publishing.cpu_seconds(it.process.pid) for it in servers.nodes)
        totals |= {"kills": kills, "cpu": cpu}
        for node in servers.nodes:
            node.kill()
        totals["kept"] = sum(records_on_all(servers, partition) for partition in range(PARTITIONS))
    return totals, series


def records_on_all(servers: Servers, partition: int) -> int:
    """Compares the replicas byte for byte, from where retention has left them all. Returns the number of those records."""
    replicas = [batches(it.data / f"steady-{partition}") for it in servers.nodes]
    start = max(it[0][0] for it in replicas)
    first, *others = ([batch for batch in it if batch[0] >= start] for it in replicas)
    expect(f"the replicas of partition {partition} are equal", [it == first for it in others], [True] * len(others))
    return sum(count for _, count, _ in first)


def batches(folder: Path) -> list[tuple[int, int, int]]:
    """The first offset, the number of records and a checksum of each batch in a log."""
    found = []
    for path in sorted(folder.glob("*.log")):
        left = memoryview(path.read_bytes())
        while left:
            offset, length, count = struct.unpack_from(">qi45xi", left)
            found.append((offset, count, zlib.crc32(left[:12 + length])))
            left = left[12 + length:]
    return found


def table(runs: dict[str, tuple[Figures, list[Figures]]]) -> publishing.Table:
    """A row for each figure, and a column for each server."""
    def cells(totals: Figures, series: list[Figures]) -> dict[str, str]:
        memory, quarter = [it["memory"] for it in series], max(1, len(series) // 4)
        return {
            "minutes": f"{totals['seconds'] / 60:.0f}",
            "records a second": f"{totals['records'] / totals['seconds']:,.0f}",
            "seconds with a p99 above one second": str(sum(it["ack_p99_ms"] > 1000 or not it["acknowledged"] for it in series)),
            "kills": f"{totals['kills']:.0f}",
            "records acknowledged, and read by both groups": f"{totals['records']:,.0f}",
            "records that retention has left, equal on all replicas": f"{totals['kept']:,.0f}",
            "records that a group read again": f"{totals['repeated']:,.0f}",
            "cores for all nodes": f"{totals['cpu'] / totals['seconds']:.2f}",
            "acknowledgement, median in ms": f"{totals['ack_p50_ms']:,.1f}",
            "acknowledgement, p99 of a typical second": f"{statistics.median(it['ack_p99_ms'] for it in series):,.1f}",
            "acknowledgement, p99 of all": f"{totals['ack_p99_ms']:,.0f}",
            "acknowledgement, longest": f"{totals['ack_max_ms']:,.0f}",
            "to the consumers, p99 of all": f"{totals['read_p99_ms']:,.0f}",
            "memory of a node in the first quarter, MB": f"{statistics.median(memory[:quarter]):,.0f}",
            "memory of a node in the last quarter, MB": f"{statistics.median(memory[-quarter:]):,.0f}",
            "memory of a node at most, MB": f"{max(memory):,.0f}",
        }

    columns = {name: cells(*it) for name, it in runs.items()}
    return [["under steady load", *columns], *([row, *(it[row] for it in columns.values())] for row in next(iter(columns.values())))]


def plot(runs: dict[str, tuple[Figures, list[Figures]]], file: Path) -> None:
    """Draws each figure over time."""
    from matplotlib.figure import Figure

    figure = Figure(figsize=(9, 8), layout="constrained")
    for axes, (key, title) in zip(figure.subplots(len(PANELS), sharex=True), PANELS.items(), strict=True):
        for name, (_, series) in runs.items():
            # A second without an acknowledgement has no p99.
            shown = [it for it in series if it["acknowledged"] or key != "ack_p99_ms"]
            axes.plot([it["second"] / 60 for it in shown], [it[key] for it in shown], label=name, linewidth=0.7)
        axes.set_title(title, loc="left")
        axes.set_yscale("log" if key in ("ack_p99_ms", "memory") else "linear")
        axes.grid(alpha=0.3)
    axes.set_xlabel("minutes")
    axes.legend()
    figure.savefig(file, dpi=90)
