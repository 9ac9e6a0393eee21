"""Tries every rule for every way in, under every event; `cargo xtask contract` runs it.

Installs the clients, then starts itself again in namespaces of its own. Events share a cluster while all ways go on.
The cells of each event are kept for each binary, and docs/contract.md is written once all events have theirs.
"""

import argparse
import json
import os
import random
import shutil
import sys
import time
from collections import Counter
from pathlib import Path

sys.path[0] = str(Path(__file__).resolve().parents[2])

from faults.chaos import network
from faults.chaos.cluster import NamespacedCluster, Setup, Unready
from faults.contract import cells, clients, draw, guarantees, page, planted
from faults.contract.cells import Cell
from faults.contract.events import event as frame
from faults.contract.events.event import Event
from faults.contract.events.table import EVENTS, KINDS, QUICK
from faults.contract.machine import FEW_PARTITIONS, Machine
from faults.contract.stage import Stage
from faults.contract.ways.table import BULK, LINES, WAYS, Way
from harness import brokers, cache, install

NODES = 3
# One more may join.
MACHINES = NODES + 1
DISK_MEBIBYTES = 512
FAILURE_CHARACTERS_MAX = 600
# A bug that is planted shows only when the patience is over.
PLANT_PATIENCE_SECONDS = 15


def options() -> argparse.Namespace:
    """The command line."""
    parser = argparse.ArgumentParser(
        prog="cargo xtask contract", formatter_class=argparse.RawDescriptionHelpFormatter,
        description="Tries every rule for every way in, under every event, on three nodes. Needs root on Linux.",
        epilog="\n".join(f"{kind}:\n" + "".join(f"  {it.name:<27} {it.about}\n" for it in events) for kind, events in KINDS.items())
               + "\nways: " + " ".join(WAYS))
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the broker, instead of the release build")
    parser.add_argument("--example", type=Path, metavar="PROGRAM", help="run the nodes with `walser-lines`, and add its way")
    parser.add_argument("--quick", action="store_true", help=f"for CI: only {', '.join(QUICK)}")
    parser.add_argument("--event", nargs="+", choices=[*EVENTS, *KINDS], metavar="EVENT", help="only these events or kinds")
    parser.add_argument("--way", nargs="+", choices=WAYS, default=list(WAYS), metavar="WAY", help="only these ways")
    parser.add_argument("--plant", nargs="*", choices=planted.PLANTS, help="plant these bugs, or all; each has to be caught")
    parser.add_argument("--chaos", type=float, metavar="MINUTES", help="draw from the events for so long")
    parser.add_argument("--rate", type=int, default=0, help="add a way that sends so many records a second")
    parser.add_argument("--seed", type=int, default=1, help="for the order of chaos, and the node of each event (default %(default)s)")
    parser.add_argument("--patience", type=float, default=60, metavar="SECONDS",
                        help="how long a way may take for each step (default %(default)s)")
    chosen = parser.parse_args()
    names = chosen.event or (QUICK if chosen.quick else [] if chosen.plant is not None else EVENTS)
    chosen.events = [event for name in names for event in KINDS.get(name) or [EVENTS[name]]]
    chosen.binary = chosen.binary.resolve()
    if chosen.example:
        Machine.example = chosen.example.resolve()
    return chosen


class Run:
    """The clusters of one run, one after the other."""

    def __init__(self, chosen: argparse.Namespace, work: Path) -> None:
        self.chosen, self.work = chosen, work
        # Other commits can follow during a long run.
        self.commit = page.commit_of(chosen.binary)
        self.net, self.dice = network.Network(MACHINES), random.Random(chosen.seed)
        self.clusters, self.delivered = 0, Counter[str]()
        # The events that had a wrong cell.
        self.failed: set[str] = set()
        self.stage: Stage | None = None
        # The event that the cluster was made for, and whether something was wrong on it.
        self.first: Event | None = None
        self.is_evidence = False

    def new_stage(self, event: Event, ways: list[Way]) -> Stage:
        """A cluster that is not started yet."""
        self.close()
        self.clusters += 1
        # The path of a disk shows in status and metrics, so it must not have the name of a trouble.
        home, disks = self.work / f"cluster-{self.clusters}", self.work / "disks"
        shutil.rmtree(disks, ignore_errors=True)
        shutil.rmtree(home, ignore_errors=True)
        setup = Setup(self.chosen.binary, MACHINES, tuple(range(1, NODES + 1)))
        machines = [Machine(home / f"node-{it}", disks / str(it), it, setup) for it in range(1, MACHINES + 1)]
        for machine in machines:
            machine.settings |= FEW_PARTITIONS | dict(event.settings)
        cluster = NamespacedCluster(list(machines), DISK_MEBIBYTES, NODES, self.net)
        network.mount(disks / "backups", DISK_MEBIBYTES)
        self.stage = Stage(cluster, ways, home / "clients", disks / "backups", self.chosen.patience)
        self.first, self.is_evidence = event, False
        return self.stage

    def close(self) -> None:
        """Ends the cluster. Its logs and histories stay if something was wrong."""
        if self.stage:
            self.stage.close()
            self.delivered += self.stage.delivered()
            self.stage.cluster.kill()
            for disk in self.stage.backups.parent.iterdir():
                network.unmount(disk)
            if not self.is_evidence:
                shutil.rmtree(self.stage.home.parent)
        self.stage = None

    def play(self, event: Event, ways: list[Way], patience: float) -> list[Cell]:
        """Plays one event, on the last cluster if that fits."""
        stage, failure = self.stage, ""
        try:
            fits = self.first and event.settings == self.first.settings and not event.needs_own_cluster
            if not stage or not fits:
                stage = self.new_stage(event, ways)
                if event.build:
                    event.build(stage)
                stage.whole()
                if event.prepare:
                    event.prepare(stage)
                stage.open(self.chosen.rate)
            stage.patience = patience
            frame.perform(stage, event, self.dice.choice(stage.nodes))
            stage.expire_and_rest()
        except (Unready, brokers.BrokerFault, OSError) as error:
            failure = f"the event did not reach its end: {' '.join(str(error).split())[:FAILURE_CHARACTERS_MAX]}"
        assert stage
        stage.judge()
        for node in stage.machines:
            for line in (it for it in node.complaints() if "panicked at" in it):
                stage.blame(guarantees.GO_ON, f"node {node.number}'s log, {line}")
        found = cells.of(stage, event, failure)
        stage.forget_verdicts()
        wrong = {it.rule for it in found if it.verdict == cells.WRONG}
        self.is_evidence |= bool(wrong)
        if not event.leaves_whole or guarantees.GO_ON in wrong:
            self.close()
        return found

    def try_event(self, event: Event) -> list[Cell]:
        """Plays an event, and prints and keeps its cells."""
        began = time.monotonic()
        more = [BULK] * bool(self.chosen.rate) + [LINES] * bool(self.chosen.example)
        ways = [WAYS[it] for it in self.chosen.way if event in KINDS["rights"] or not WAYS[it].needs_logins]
        found = self.play(event, ways + more, self.chosen.patience)
        right, wrong = (sum(it.verdict == verdict for it in found) for verdict in (cells.RIGHT, cells.WRONG))
        logs = f"; see {self.work.relative_to(install.ROOT)}/cluster-{self.clusters}" if wrong else ""
        seconds = time.monotonic() - began
        print(f"{'✗' if wrong else '✓'} {event.name}: {right} cells right, {wrong} wrong, {seconds:.0f} s{logs}",
              *cells.complaints(found), sep="\n    ", flush=True)
        if set(self.chosen.way) == set(WAYS) and not self.chosen.example:
            self.keep(event, found)
        return found

    def keep(self, event: Event, found: list[Cell]) -> None:
        """Stores the cells for the page. A later play in this run does not hide a wrong one."""
        if event.name not in self.failed:
            (self.work / f"{event.name}.json").write_text(json.dumps([it for it in found if it.way in WAYS]), encoding="utf-8")
        self.failed |= {it.event for it in found if it.verdict == cells.WRONG}

    def try_chaos(self) -> list[Cell]:
        """Plays events until the time is over."""
        began, played = time.monotonic(), list[list[Cell]]()
        for event in draw.rounds(self.chosen.events, random.Random(self.chosen.seed)):
            played.append(self.try_event(event))
            if time.monotonic() > began + 60 * self.chosen.chaos:
                break
        self.close()
        seconds, records = time.monotonic() - began, self.delivered.total()
        print(f"chaos with seed {self.chosen.seed}: {len(played)} events on {self.clusters} clusters in {seconds / 60:.0f} minutes; "
              f"{records:,} records acknowledged and delivered, {records / seconds:,.0f} a second; "
              f"{records - self.delivered[BULK.name]:,} of them outside the way `{BULK.name}`", flush=True)
        return [cell for found in played for cell in found]

    def try_plant(self, plant: planted.Plant) -> bool:
        """Whether the bug is caught."""
        found = self.play(plant.event, [WAYS[it] for it in plant.ways], PLANT_PATIENCE_SECONDS)
        missed = [it for it in found if it.rule == plant.rule
                  and not (it.verdict == cells.WRONG and all(word in it.why for word in plant.words))]
        print(f"{'✗' if missed else '✓'} rule {plant.rule} {'misses' if missed else 'catches'} the bug `{plant.event.name}`",
              *missed, sep="\n    ", flush=True)
        self.is_evidence = bool(missed)
        self.close()
        return not missed

    def write_page(self) -> None:
        """Writes the page, if every event has run with this binary."""
        files = [self.work / f"{name}.json" for name in EVENTS]
        if all(it.exists() for it in files):
            found = [Cell(*cell) for it in files for cell in json.loads(it.read_text(encoding="utf-8"))]
            page.write(found, self.commit)
            print("wrote docs/results/contract.json and docs/contract.md", flush=True)


def test(chosen: argparse.Namespace, work: Path) -> int:
    """Returns the exit code."""
    began, run = time.monotonic(), Run(chosen, work)
    found = run.try_chaos() if chosen.chaos else [cell for event in chosen.events for cell in run.try_event(event)]
    run.close()
    names = [] if chosen.plant is None else chosen.plant or list(planted.PLANTS)
    caught = [run.try_plant(planted.PLANTS[it]) for it in names]
    if found and not chosen.quick and not chosen.example:
        run.write_page()
    right, wrong = (sum(it.verdict == verdict for it in found) for verdict in (cells.RIGHT, cells.WRONG))
    print(f"{right} cells right, {wrong} wrong, {len(found) - right - wrong} do not apply; {sum(caught)} of {len(caught)} planted "
          f"bugs caught in a cluster; {time.monotonic() - began:.0f} s", flush=True)
    return 0 if (right or caught) and not wrong and all(caught) else 1


def main() -> int:
    """Tests the rules, then the cluster."""
    chosen = options()
    try:
        if not os.environ.get(network.INSIDE):
            print(f"the rules find all {planted.self_test()} bugs that are planted in histories", flush=True)
            clients.install_all()
        network.enter()
        name = cache.digest([chosen.binary])[:8]
        with install.alone(f"contract-{name}"):
            return test(chosen, install.RUNS / "contract" / name)
    except (network.Cannot, install.CannotInstall) as error:
        print(f"✗ cannot run a cluster on this machine: {error}", flush=True)
        return 1


if __name__ == "__main__":
    sys.exit(main())
