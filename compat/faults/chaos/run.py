"""Runs a cluster under faults and checks the whole history; `cargo xtask chaos` runs it.

Installs the clients, then starts itself again in namespaces of its own (`network.py`). Two runs with the same seed have
the same faults, but neither the load nor its times are exactly the same.
"""

import argparse
import os
import shutil
import subprocess
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT))

from faults.chaos import (
    bank,
    consistency,
    devices,
    dossier,
    growth,
    network,
    pauses,
    places,
    planted,
    replicas,
    schedule,
    tiers,
    tls,
)
from faults.chaos import history as histories
from faults.chaos.cluster import NamespacedCluster, NamespacedNode, Setup, Unready
from faults.chaos.driver import Driver
from faults.chaos.kafka import KafkaNode
from faults.chaos.transactions import atomicity
from faults.chaos.transactions import history as transactions
from faults.chaos.transactions import planted as planted_transactions
from faults.crash import lab
from faults.gateway import load as gateway
from harness import brokers, install

PROBES_FROM = 200_000
# The run reports pauses over the goal, and fails over the limit, which leaves room for a busy machine.
GOALS_MS = {"kill": 1000, "freeze": 3000, "isolation": 3000, "stop": 1000}
PAUSE_SECONDS_MAX = 15
SHOWN_MAX, ERRORS_SHOWN_MAX = 10, 6
# With room for the journal and for what the broker reserves.
DISK_MEBIBYTES_MIN = 512
# On a disk, on average, with some room to spare.
RECORD_BYTES = 500
# What is planted, and how the run is altered so that the check must fail.
PLANTS = {
    "lost-partition": "the replicas of one partition are emptied while all nodes are down",
    "changed-replica": "a byte of one replica is changed at the end",
    "changed-ack": "one acknowledgement in the history gets another offset",
    "changed-read": "one reader is said to have read another record",
    "changed-outcome": "one committed transaction is said to be aborted",
    "returned-key": "one key of the final table is said to be deleted",
    "doubled-leg": "one leg of a transfer between actors is repeated with another id",
    "no-heal": "one node stays cut off after a fault",
}


def options() -> argparse.Namespace:
    """The command line."""
    parser = argparse.ArgumentParser(
        prog="cargo xtask chaos", formatter_class=argparse.RawDescriptionHelpFormatter,
        description="Kills, freezes, isolates, stops and fills the nodes of a cluster under load, alone and together.\nWipes, "
                    "restores, replaces and removes them. Checks that nothing acknowledged is lost. Needs root on Linux.",
        epilog="plants:\n" + "\n".join(f"  {name:<16} {what}" for name, what in PLANTS.items())
               + "\n\nsteps: " + " ".join(schedule.ROUND),
    )
    parser.add_argument("--nodes", type=int, default=3, help="how many brokers (default %(default)s)")
    parser.add_argument("--grow-to", type=int, metavar="NODES", help="let the cluster grow to so many nodes and shrink "
                        "again, at least once")
    parser.add_argument("--minutes", type=float, default=2, help="how long to make faults (default %(default)s)")
    parser.add_argument("--seed", type=int, default=int(time.time()) % 1_000_000, help="for the faults and their order")
    parser.add_argument("--rate", type=int, default=400, help="records a second from each of the three producers "
                        "(default %(default)s)")
    parser.add_argument("--disk", type=int, metavar="MIB", help="size of each node's disk, which is in memory (default: "
                        "enough for the time and the rate)")
    parser.add_argument("--binary", type=Path, help="the broker to run, instead of building the release binary")
    parser.add_argument("--kafka", action="store_true", help="run a real Apache Kafka, which tests the harness")
    parser.add_argument("--only", action="append", choices=list(schedule.ROUND), metavar="STEP",
                        help="only make faults of this kind; can be repeated")
    parser.add_argument("--join", choices=["all", "first"], help="whom every node's --join names; with `first`, the cluster "
                        "grows from one node (default: `all` for an odd seed, `first` for an even one)")
    parser.add_argument("--tls", action="store_true", help="use TLS between the nodes and for all clients")
    parser.add_argument("--tiered", action="store_true", help="move the records to a bucket after a few seconds")
    parser.add_argument("--plant", choices=list(PLANTS), help="plant a fault: succeeds only if the check finds it")
    parser.add_argument("--self-test", action="store_true", help="only test the rules")
    chosen = parser.parse_args()
    if not 1 <= chosen.nodes <= network.NODES_MAX:
        parser.error(f"--nodes must be from 1 to {network.NODES_MAX}")
    if chosen.kafka and (chosen.tls or chosen.join or chosen.tiered):
        parser.error("--tls, --join and --tiered do not work with --kafka")
    # Kafka needs an operator after a lost folder, and has three voters here.
    impossible = {*schedule.OPERATIONS, schedule.TWO_NODES} if chosen.kafka else set()
    impossible |= {name for name, nodes in schedule.NODES_MIN.items() if chosen.nodes < nodes}
    for name in sorted(impossible.intersection(chosen.only or ())):
        parser.error(f"the step {name} needs at least {schedule.NODES_MIN[name]} nodes of Walser")
    if chosen.grow_to is not None:
        if chosen.kafka or chosen.plant or not 3 <= chosen.nodes < chosen.grow_to <= network.NODES_MAX:
            parser.error(f"--grow-to takes up to {network.NODES_MAX} nodes, from at least 3, and neither --kafka nor --plant")
        if not set(chosen.only or ()) <= set(growth.STEPS):
            parser.error(f"--grow-to works with the steps {', '.join(growth.STEPS)}")
        chosen.only = chosen.only or growth.STEPS
    chosen.only = chosen.only or set(schedule.ROUND) - impossible
    chosen.join = chosen.join or ("all" if chosen.seed % 2 or chosen.kafka else "first")
    if chosen.disk is None:
        chosen.disk = DISK_MEBIBYTES_MIN + int(chosen.minutes * 60 * chosen.rate * 3 * RECORD_BYTES) // (1 << 20)
    return chosen


class Run:
    """One run, its files and its verdict."""

    def __init__(self, chosen: argparse.Namespace) -> None:
        self.chosen = chosen
        self.work = install.RUNS / "chaos" / f"seed-{chosen.seed}"
        self.histories = self.work / "histories"
        lab.fresh(self.work)
        self.histories.mkdir()
        numbers = tuple(range(1, chosen.nodes + 1))
        machines = chosen.grow_to or chosen.nodes
        self.setup = Setup((chosen.binary or install.WALSER).resolve(), machines,
                           numbers if chosen.join == "all" else numbers[:1],
                           tls.issue(self.work / "certificates", machines) if chosen.tls else None)
        self.cluster = NamespacedCluster([self.node(number) for number in range(1, machines + 1)], chosen.disk, chosen.nodes)
        self.backups = self.work / "disks" / "backups"
        if chosen.tiered:
            tiers.set_up(self.cluster, self.work / "bucket")
        network.mount(self.backups, chosen.disk)
        self.tables: atomicity.Replicas = {}
        self.driver: Driver | None = None
        self.gateway: gateway.Load | None = None
        self.devices: list[devices.Devices] = []
        self.problems: list[str] = []
        self.faults: list[consistency.Fault] = []
        self.errors: list[str] = []

    def node(self, number: int) -> NamespacedNode:
        """A broker that is not started yet."""
        work, disk = self.work / f"node-{number}", self.work / "disks" / str(number)
        if self.chosen.kafka:
            return KafkaNode(work, disk, number, self.chosen.nodes)
        return NamespacedNode(work, disk, number, self.setup)

    def play(self) -> None:
        """Loads and hurts the cluster, then ends it in order and compares the replicas."""
        self.cluster.start()
        driver = self.driver = Driver(self.cluster, self.histories, self.backups, self.chosen.seed, self.chosen.rate)
        self.start_other_protocols()
        driver.wait_for_load()
        ends = time.monotonic() + self.chosen.minutes * 60
        if self.chosen.grow_to:
            changes = growth.Growth(driver, self.chosen.seed, self.chosen.only)
            changes.cycle()
            while time.monotonic() < ends and not driver.complaints():
                changes.cycle()
        # Nobody calls a node that was removed. If its `--join` names only itself, it cannot find the cluster again.
        permanent = self.setup.join if len(self.setup.join) == 1 else ()
        for step in schedule.steps(self.chosen.seed, self.chosen.nodes, self.chosen.only, permanent):
            if time.monotonic() > ends or driver.complaints():
                break
            driver.play(step)
            if self.chosen.plant == "lost-partition" and step.number == 1:
                self.lose_partition()
            if self.chosen.plant == "no-heal" and step.number == 1:
                driver.hurt(schedule.ISOLATE, self.chosen.nodes)
                # The cluster looks whole until it notices the isolation, and the next step would heal that.
                time.sleep(5)
                self.cluster.wait(self.cluster.not_whole, 10)
        self.problems += self.gateway.finish() if self.gateway else []
        with ThreadPoolExecutor() as pool:
            self.problems += [problem for found in pool.map(devices.Devices.finish, self.devices) for problem in found]
        high = driver.finish()
        assignment = self.cluster.assignment()
        self.cluster.stop()
        if self.chosen.tiered and not tiers.bring_back(self.disks(), self.work / "bucket"):
            self.problems.append("no record has left the disks")
        if self.chosen.plant == "changed-replica":
            self.change_replica(assignment[places.PLACES[0]][-1])
        found, self.tables = replicas.compare(self.disks(), high, assignment)
        self.faults += found

    def start_other_protocols(self) -> None:
        """Starts their clients side by side. Only those of NATS take part with TLS, and in the run of their own plant."""
        starting = []
        with ThreadPoolExecutor() as pool:
            if not (self.chosen.tls or self.chosen.kafka or self.chosen.plant):
                self.gateway = gateway.Load([node.front_ends for node in self.cluster.nodes])
                starting += [pool.submit(devices.Devices, it, self.cluster) for it in ("MQTT", "AMQP")]
            if not self.chosen.kafka and self.chosen.plant in (None, "doubled-leg"):
                starting.append(pool.submit(devices.Bank, self.cluster, self.histories / "bank.txt", bool(self.chosen.plant)))
        self.devices = [it.result() for it in starting]
        if self.gateway:
            self.cluster.wait(self.gateway.progress(5), 60)

    def disks(self) -> dict[int, Path]:
        """The data directory of each node."""
        return {node.number: node.data for node in self.cluster.nodes}

    def lose_partition(self) -> None:
        """Empties one partition on all nodes, and the journals, which could restore it."""
        self.cluster.kill()
        for node in self.cluster.nodes:
            for path in [*node.data.glob("journal/*.journal"), *node.data.glob(f"{places.name(0)}/*.log")]:
                os.truncate(path, 0)
        assert self.driver is not None
        self.driver.heal()

    def change_replica(self, node: int) -> None:
        """Changes the last byte of a batch in the middle of one replica."""
        directory = self.disks()[node] / places.name(0)
        found = list(replicas.batches(directory, 1 << 62))
        batch = found[len(found) // 2]
        for path in directory.glob("*.log"):
            data = path.read_bytes()
            at = data.find(batch.data)
            if at >= 0:
                with open(path, "r+b") as file:
                    file.seek(at + len(batch.data) - 1)
                    file.write(bytes([batch.data[-1] ^ 1]))
                return

    def judge(self) -> histories.History:
        """Applies the rules to the history."""
        if self.chosen.plant == "changed-ack":
            planted.spoil_acknowledgement(self.histories)
        if self.chosen.plant == "changed-read":
            planted.spoil_reading(self.histories)
        history = histories.load(self.histories)
        # Without the final read, most rules would only repeat that it is missing.
        is_whole = bool(history.ends) and any(reader.startswith(histories.AGAIN) for reader in history.reads)
        self.faults[:0] = consistency.faults(history, replicas.Lives(self.disks())) if is_whole else consistency.commit_faults(history)
        return history

    def judge_transactions(self) -> dict[str, int]:
        """Applies the rules to the history of the transactions and the table; returns its figures."""
        if self.chosen.plant == "changed-outcome":
            planted_transactions.spoil_outcome(self.histories)
        if self.chosen.plant == "returned-key":
            planted_transactions.spoil_table(self.histories)
        history = transactions.load(self.histories)
        if self.driver is None or not self.driver.transactional.said["read"].is_set():
            return {}
        self.faults += atomicity.faults(history, self.tables)
        figures = atomicity.figures(history)
        if not figures["compacted"]:
            self.problems.append(f"the cleaner removed nothing from the topic {places.TABLE}")
        return figures

    def keep(self) -> None:
        """Copies all disks, which are gone after the run."""
        for node in self.cluster.nodes:
            # With holes where blocks are only reserved.
            subprocess.run(["cp", "-r", "--sparse=always", f"{node.data}/.", str(self.work / f"node-{node.number}")],
                           check=False)

    def conclude(self, began: float) -> bool:
        """Prints the verdict and writes the figures; returns whether all is well."""
        history, transacted = self.judge(), self.judge_transactions()
        if self.driver is not None:
            self.problems += self.driver.complaints() + self.driver.flaws()
        for node in (machine for machine in self.cluster.machines if machine.log.exists()):
            # Only a panic is a fault by itself: a node may log errors for what is done to it.
            lines = [f"node {node.number}'s log, {line}" for line in node.complaints()]
            self.problems += [line for line in lines if "panicked at" in line]
            self.errors += [line for line in lines if "panicked at" not in line]
        found = {kind: pauses.figures(seconds) for kind, seconds in pauses.pauses(history, PROBES_FROM).items()}
        for kind, figures in found.items():
            if figures["max_ms"] > PAUSE_SECONDS_MAX * 1000:
                self.problems.append(f"a partition took no writes for {figures['max_ms'] / 1000:.1f} s ({kind})")
        kinds = {fault.kind: [other.text for other in self.faults if other.kind == fault.kind] for fault in self.faults}
        contradictions = [f"{kind}, {len(texts)} times: {texts[0]}" for kind, texts in kinds.items()]
        for text in [*self.problems[:SHOWN_MAX], *contradictions]:
            print(f"✗ {text}", flush=True)
        if self.faults or self.problems:
            self.keep()
        if self.faults:
            first = self.faults[0]
            told = dossier.about(self.histories, first)
            if first.place >= 0 and first.offset is not None:
                told += replicas.near(self.disks(), first.place, first.offset)
            (self.work / "contradiction.txt").write_text("\n".join(told) + "\n", encoding="utf-8")
            print("\nthe first contradiction, and all that is known about its record:", *told[:dossier.LINES_MAX],
                  sep="\n  ", flush=True)
        self.report(history, transacted, found, time.monotonic() - began)
        return not self.problems and not self.faults

    def report(self, history: histories.History, transacted: dict[str, int], found: dict[str, dict[str, float | int]],
               seconds: float) -> None:
        """The table and the file of figures."""
        kinds = self.driver.steps if self.driver is not None else Counter()
        steps = kinds.total()
        in_sync = pauses.figures(self.driver.in_sync_seconds) if self.driver is not None and steps else None
        acked = sum(1 for offsets in history.acked.values() for offset in offsets if offset != histories.NOT_ACKED)
        commits = sum(event.kind == "committed" for event in history.commits)
        print(f"\n{'no writes after':<20}{'faults':>8}{'median':>10}{'p99':>10}{'longest':>10}{'goal':>10}")
        rows = {**found, **({"until all in sync": in_sync} if in_sync else {})}
        for kind, figures in rows.items():
            goal = f"{GOALS_MS[kind]} ms" if kind in GOALS_MS else ""
            print(f"{kind:<20}{figures['count']:>8}{figures['median_ms']:>7} ms{figures['p99_ms']:>7} ms"
                  f"{figures['max_ms']:>7} ms{goal:>10}")
        print(f"\n{self.chosen.nodes} nodes, seed {self.chosen.seed}: {steps} steps, {acked} records acknowledged, "
              f"{commits} commits, {len(self.faults)} contradictions, {len(self.problems)} other problems; "
              f"{seconds:.0f} s", flush=True)
        if transacted:
            print("transactions: {committed} committed, {aborted} aborted, {unknown} without an answer; the cleaner removed "
                  "{compacted} committed records".format(**transacted), flush=True)
        if self.gateway:
            print(self.gateway.summary(), flush=True)
        for clients in self.devices:
            print(clients.summary, flush=True)
        if self.errors:
            print(f"{len(self.errors)} kinds of errors in the nodes' logs:", *self.errors[:ERRORS_SHOWN_MAX], sep="\n  ",
                  flush=True)
        if history.copies:
            print(f"clients took a new producer epoch and wrote {history.copies} records again", flush=True)
        if self.chosen.plant is None and not self.chosen.kafka:
            # Runs of different sizes may go on at the same time.
            name = "chaos" if self.chosen.nodes == 3 else f"chaos-{self.chosen.nodes}-nodes"
            name = "chaos-growth" if self.chosen.grow_to else name
            name += "-tiered" * self.chosen.tiered
            lab.report(name, nodes=self.chosen.grow_to or self.chosen.nodes, seed=self.chosen.seed, minutes=f"{self.chosen.minutes:g}",
                       steps=steps, records=acked, commits=commits, copies=history.copies, errors=len(self.errors),
                       problems=len(self.faults) + len(self.problems),
                       tls=self.chosen.tls, join=self.chosen.join, kinds=dict(sorted(kinds.items())), transactions=transacted,
                       rate=self.chosen.rate, pauses=found, in_sync=in_sync, goals_ms=GOALS_MS, seconds=round(seconds))


def test(chosen: argparse.Namespace) -> int:
    """Runs the cluster; returns the exit code."""
    began = time.monotonic()
    run = Run(chosen)
    print(f"{chosen.nodes} nodes, seed {chosen.seed}, --join {chosen.join}{', TLS' * chosen.tls}", flush=True)
    try:
        run.play()
    except (Unready, brokers.BrokerFault, OSError) as error:
        run.problems.append(str(error))
        if run.driver is not None:
            run.driver.give_up()
    finally:
        run.cluster.kill()
    is_well = run.conclude(began)
    run.cluster.remove_disks()
    network.unmount(run.backups)
    if chosen.plant:
        lab.report(f"chaos-{chosen.plant}", noticed=not is_well)
        print(f"{chosen.plant}: {'✗ not caught' if is_well else 'caught'}", flush=True)
        is_well = not is_well
    elif not is_well:
        print(f"the logs and histories of seed {chosen.seed} are in {run.work.relative_to(install.ROOT)}", flush=True)
        return 1
    if is_well:
        shutil.rmtree(run.work, ignore_errors=True)
    return 0 if is_well else 1


def main() -> int:
    """Tests the rules, then the cluster."""
    chosen = options()
    try:
        if not os.environ.get(network.INSIDE):
            count = planted.self_test() + planted_transactions.self_test() + bank.self_test()
            print(f"the rules find all {count} planted faults", flush=True)
            if chosen.self_test:
                return 0
            install.PYTHON_CLIENTS.ready()
            gateway.python()
            devices.PIKA.ready()
            devices.NATS_PY.ready()
            if chosen.kafka:
                install.kafka()
        network.enter()
        # The seed names the directory of a run.
        with install.alone(f"chaos-{chosen.seed}"):
            return test(chosen)
    except (network.Cannot, install.CannotInstall) as error:
        print(f"✗ cannot run a cluster on this machine: {error}", flush=True)
        return 1


if __name__ == "__main__":
    code = main()
    sys.stdout.flush()
    # The threads that listen to clients do not end by themselves.
    os._exit(code)
