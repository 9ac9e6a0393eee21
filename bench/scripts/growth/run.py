"""Measures each operation at a usual size and at a larger one. It fails if the cost of a unit of work grows more than its row allows.

A complete run on an idle machine writes docs/benchmarks/growth.md.
"""

import argparse
import sys
import time
from pathlib import Path

sys.path[0] = str(Path(__file__).resolve().parents[1])
sys.path.append(str(Path(__file__).resolve().parents[3] / "compat"))

from harness import brokers, environments, install, publishing

environments.activate(install.python_tool("growth", Path(__file__).with_name("requirements.txt")))

from growth import measuring, report
from growth.measuring import Result
from growth.node import clean_up_on_sigterm, raise_file_limit
from growth.rows import Row, Scene
from growth.scenes import access, amqp, apps, coordinators, copies, idle, logs, mqtt, nats

SCENES = [scene for part in (logs, coordinators, copies, access, mqtt, amqp, nats, apps, idle) for scene in part.SCENES]


def title(scene: Scene, row: Row) -> str:
    """What `--only` searches."""
    return f"{scene.name}: {row.interface}: {row.what}"


def run_scene(scene: Scene, rows: list[Row], scale: float, attempts: int) -> list[Result]:
    """A scene with a row above its limit runs again, and such a row keeps its better result."""
    found = measuring.measure(scene, rows, scale)
    for _ in range(attempts - 1):
        if all(it.excess <= 1 for it in found):
            break
        again = measuring.measure(scene, rows, scale)
        found = [min(pair, key=lambda it: it.excess) if pair[0].excess > 1 else pair[0] for pair in zip(found, again, strict=True)]
    return found


def main() -> int:
    """Returns the exit code."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser to measure")
    parser.add_argument("--only", nargs="+", default=[""], metavar="TEXT", help="only the rows whose line in --list has one of these texts")
    parser.add_argument("--scale", type=float, default=1, help="multiplies all sizes")
    parser.add_argument("--attempts", type=int, default=2, help="how often a scene runs while a row is above its limit (default %(default)s)")
    parser.add_argument("--list", action="store_true", help="print the rows, and measure nothing")
    options = parser.parse_args()
    brokers.Broker.binary = options.binary.resolve()
    selected = [(scene, rows) for scene in SCENES
                if (rows := [row for row in (scene.build, *scene.rows) if any(text in title(scene, row) for text in options.only)])]
    if not selected:
        parser.error("no row has such a text")
    if options.list:
        print(*(title(scene, row) for scene, rows in selected for row in rows), sep="\n")
        return 0

    is_complete = options.only == [""] and options.scale == 1
    obstacles = publishing.obstacles(brokers.Broker.binary, measuring.SAMPLES, is_warm=True) if is_complete else ["it is not complete"]
    raise_file_limit()
    clean_up_on_sigterm()
    found, failures, began = list[Result](), list[str](), time.monotonic()
    for scene, rows in selected:
        scene_began = time.monotonic()
        try:
            results = run_scene(scene, [row for row in rows if row is not scene.build], options.scale, options.attempts)
        except (RuntimeError, OSError) as error:
            failures.append(f"{scene.name}: {error!r}")
            print(f"✗ {failures[-1]}", flush=True)
            continue
        found += results
        print(f"{scene.name}, {report.cells(results[0])[1]} ({time.monotonic() - scene_began:.0f} s)")
        for result in results:
            interface, what, unit, cpu, ratio, _, memory, _ = report.cells(result)[2:]
            print(f"  {'✗' if result.excess > 1 else '✓'} {ratio.strip('*'):>5} {cpu:>19} µs {memory:>21} B  per {unit:<12} {interface}: {what}",
                  flush=True)

    obstacles += ["a scene has failed"] * bool(failures)
    if not obstacles:
        report.publish(found)
    failures += [f"{it.scene}: {it.row.interface}: {it.row.what} takes {it.excess:.1f} times its limit"
                 for it in sorted(found, key=lambda it: -it.excess) if it.excess > 1]
    outcome = f"The run is not published: {'; '.join(obstacles)}" if obstacles else "Wrote docs/benchmarks/growth.md"
    print(f"{len(found)} rows in {time.monotonic() - began:.0f} s. {outcome}.", *(f"✗ {it}" for it in failures), sep="\n")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
