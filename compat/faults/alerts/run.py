"""Raises each alert rule in a real Prometheus, by a real cause on three nodes; `cargo xtask full alerts` runs it.

No alert may be active on the healthy cluster. Each cause must raise its alerts and no unrelated one, and all must end after its repair.
It installs what it needs, and needs root on Linux. Logs are in target/checks/alerts.
"""

import argparse
import json
import shutil
import sys
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parents[1]))

from faults.chaos import network
from faults.contract import clients, machine
from harness import brokers, install
from harness.lab import Outcomes, expect

sys.path.insert(1, str(next(clients.PYTHON.ready().glob("lib/python*/site-packages"))))

from faults.alerts.causes import CAUSES, Cause
from faults.alerts.scene import NODES, RULES, WINDOW_SECONDS, Scene

PATIENCE_SECONDS = 60


def play(scene: Scene, cause: Cause, _: ExitStack) -> None:
    """Goes from a cluster without alerts to a cluster without alerts."""
    expect("the alerts before the cause", scene.firing(), set())
    seen = set[str]()
    with cause.make(scene) as go_on:
        # A cause without alerts lasts until every range has filled.
        ends = time.monotonic() + (PATIENCE_SECONDS if cause.raises else 2 * WINDOW_SECONDS)
        while time.monotonic() < ends and not (cause.raises and seen >= cause.raises):
            if go_on:
                go_on()
            time.sleep(0.2)
            seen |= scene.firing()
    scene.heal()
    scene.cluster.wait(lambda: ", ".join(f"{it} does not end" for it in scene.active()), PATIENCE_SECONDS)
    expect("alerts that have not fired", cause.raises - seen, set())
    expect("alerts that have fired without a cause", seen - cause.raises - cause.may_raise, set())
    expect("rules that Prometheus cannot evaluate", scene.broken_rules(), [])


def main() -> None:
    """Exits with 1 if a rule has no cause, or a cause fails."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser to test")
    parser.add_argument("--cause", choices=CAUSES, nargs="+", default=list(CAUSES))
    options = parser.parse_args()
    names = {rule["alert"] for group in json.loads(RULES.read_text(encoding="utf-8"))["groups"] for rule in group["rules"]}
    if unmatched := names ^ {name for it in CAUSES.values() for name in it.raises}:
        sys.exit(f"FAILED: these alerts lack a cause or a rule: {', '.join(sorted(unmatched))}")
    install.need("prometheus", "prometheus")
    machine.SHIM.ready()
    network.enter()
    work, net = install.RUNS / "alerts", network.Network(NODES)
    shutil.rmtree(work, ignore_errors=True)
    # Each client has exceptions of its own.
    outcomes, scene = Outcomes("", [Exception]), None
    with ExitStack() as cleanup:
        for name in options.cause:
            scene = scene or Scene(options.binary.resolve(), work / name, net, cleanup)
            outcomes.attempt(name, NODES, partial(play, scene, CAUSES[name]))
            # What a failed cause leaves behind must not fail the next ones.
            if outcomes.found[name, NODES]:
                cleanup.close()
                scene = None
    sys.exit(outcomes.has_failed())


if __name__ == "__main__":
    main()
