"""Runs the rows of a scene on a new node for each size, and judges their figures."""

import math
import time
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from growth.node import Node
from growth.rows import Row, Scene
from harness import install, publishing
from harness.lab import expect

WORK = install.RUNS / "growth"
# Repeated work counts with the cheapest of these samples, because noise only adds.
SAMPLES = 3
SAMPLE_SECONDS = 0.1
# The allocator hides a smaller growth of memory.
MEMORY_BYTES_MIN = 512 << 10


class Cost(NamedTuple):
    """Of one unit. `memory_bytes` is `None` if the growth is too small to measure."""

    micros: float
    memory_bytes: float | None


class Result(NamedTuple):
    """One row at both sizes."""

    scene: str
    sizes: list[int]
    row: Row
    usual: Cost
    large: Cost

    @property
    def ratio(self) -> float:
        """How the CPU time of a unit has grown."""
        return self.large.micros / self.usual.micros

    @property
    def excess(self) -> float:
        """The figure divided by its limit. A row fails above 1."""
        return max(self.ratio / self.row.ratio_max, self.large.micros / (self.row.micros_max or math.inf))


def _status_bytes(pid: int, field: str) -> int:
    return int(Path(f"/proc/{pid}/status").read_text(encoding="utf-8").partition(f"{field}:")[2].split()[0]) << 10


def _per_unit(grown_bytes: int, units: int) -> float | None:
    return grown_bytes / units if grown_bytes >= MEMORY_BYTES_MIN else None


def _cost_of_one_run(node: Node, row: Row, size: int) -> Cost:
    """Its memory is what the node keeps afterwards."""
    memory, cpu = publishing.anonymous_bytes(node.pid), node.cpu_seconds()
    units = row.work(node, size) or 1
    return Cost((node.cpu_seconds() - cpu) * 1e6 / units, _per_unit(publishing.anonymous_bytes(node.pid) - memory, units))


def _cost_of_repeats(node: Node, row: Row, size: int) -> Cost:
    """Its memory is the peak during the warm-up, without the pages of the binary that the work has touched."""
    # This resets the peak.
    Path(f"/proc/{node.pid}/clear_refs").write_text("5", encoding="utf-8")
    anonymous = publishing.anonymous_bytes(node.pid)
    first_units = row.work(node, size) or 1
    peak = _status_bytes(node.pid, "VmHWM") - _status_bytes(node.pid, "RssFile") - anonymous

    samples = []
    for _ in range(SAMPLES):
        units, cpu, ends = 0, node.cpu_seconds(), time.monotonic() + SAMPLE_SECONDS
        while time.monotonic() < ends:
            units += row.work(node, size) or 1
        samples.append((node.cpu_seconds() - cpu) * 1e6 / units)
    return Cost(min(samples), _per_unit(peak, first_units))


def _costs(scene: Scene, rows: list[Row], size: int) -> list[Cost]:
    with ExitStack() as cleanup:
        node = Node(WORK / scene.name.replace(" ", "-"), cleanup, scene.settings_of)
        scene.prepare(node)
        costs = [(_cost_of_one_run if row.runs_once else _cost_of_repeats)(node, row, size) for row in rows]
        expect("errors in the log", node.lab.brokers.complaints(), [])
        return costs


def measure(scene: Scene, rows: list[Row], scale: float) -> list[Result]:
    """Measures the scene's `build`, and then these rows. `scale` multiplies both sizes."""
    usual = max(round(scene.usual * scale), 1)
    sizes, rows = [usual, usual * scene.factor], [scene.build, *rows]
    costs = zip(rows, *(_costs(scene, rows, size) for size in sizes), strict=True)
    return [Result(scene.name, sizes, *row_and_costs) for row_and_costs in costs]
