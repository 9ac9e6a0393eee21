"""Runs real clients against the broker and saves the results; `cargo xtask compat` calls it.

Standard library only: it installs what the clients need before it starts them.
"""

import argparse
import signal
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from clients.kafka.flows import records, table  # noqa: E402
from harness import brokers, cluster, install, report, secured, session  # noqa: E402

SECONDS_MAX = 2400
WORK = install.RUNS / "compat"
# Flows that restart the broker, fill it or change its settings; `--bootstrap` leaves them out.
NEEDS_RESTART = ("restart", "errors", "cuts", "crowd", "pump")
# Flows that start a Walser of their own and change its files.
OWN_BROKER = ("damage", "missing-dir")
# How many nodes a run may have.
NODES = (1, 3)


def say(line):
    """Prints a line of progress with the time in UTC, as in the broker's log."""
    print(line and f"{time.strftime('%H:%M:%S', time.gmtime())} {line}", flush=True)


def options():
    """The command line."""
    parser = argparse.ArgumentParser(
        prog="cargo xtask compat", description="Runs real clients, side by side, against the release binary.",
    )
    parser.add_argument("--client", action="append", choices=table.CLIENTS, help="only this client (may be repeated)")
    parser.add_argument("--flow", action="append", choices=list(table.FLOWS), help="only this flow (may be repeated)")
    where = parser.add_mutually_exclusive_group()
    where.add_argument("--bootstrap", metavar="HOST:PORT", help="use this running broker; leaves out flows that restart it")
    where.add_argument("--kafka", action="store_true", help="run against a real Apache Kafka, which tests the harness")
    where.add_argument("--nodes", type=int, choices=NODES, default=1,
                       help="run against a cluster of so many nodes, which die and come back meanwhile")
    where.add_argument("--login", choices=list(secured.PROTOCOLS), help="let the clients use TLS and log in this way")
    parser.add_argument("--binary", type=Path, help="the broker to run, instead of building the release binary")
    parser.add_argument("--check", action="store_true", help="fail if docs/results/kafka.json or docs/compatibility.md changes")
    parser.add_argument("--install-only", action="store_true", help="install the clients and stop")
    parser.add_argument("--seconds", type=int, default=SECONDS_MAX, help="deadline of the run (default %(default)s)")
    return parser.parse_args()


def finish(results, chosen, problem, complaints):
    """Writes what was found; returns the exit code."""
    WORK.mkdir(parents=True, exist_ok=True)
    (WORK / "results.json").write_text(results.as_json())
    red = results.red()
    # Results of a real Kafka test the harness; they do not belong into docs/.
    is_published = results.complete() and not chosen.kafka and not chosen.bootstrap and chosen.nodes == 1 and problem is None
    changed = is_published and results.publish()
    say("")
    for client, row, detail in red:
        say(f"✗ {client}: {table.ROWS.get(row, row)}: {detail}")
    if problem:
        say(f"✗ {problem}")
    for line in complaints[:10]:
        say(f"✗ the broker's log: {line}")
    if chosen.nodes > 1:
        say(f"after failovers, {len(results.again['call'])} calls and {len(results.again['flow'])} flows were made again")
        for client in table.NO_FAILOVER.keys() & results.clients:
            say(f"{client} has read only while no node died: {table.NO_FAILOVER[client]}")
    states = [results.cell(client, row)[0] for client in results.clients for row in table.ROWS]
    say(f"{states.count(report.GREEN)} green, {states.count(report.RED)} red, {states.count(report.LACKING)} n/a, "
        f"{states.count(report.NOT_RUN)} not run; details in {WORK.relative_to(install.ROOT)}/results.json")
    if not red and report.GREEN not in states:
        say("✗ no flow fits this choice, so nothing was checked")
        return 1
    if changed and chosen.check:
        say("✗ docs/results/kafka.json or docs/compatibility.md was out of date; this run has updated it")
        return 1
    return 1 if red or problem or complaints else 0


def main():
    """Installs the clients and runs the flows; returns the exit code."""
    chosen = options()
    # Raises SystemExit, so that the broker and the clients are ended too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended by SIGTERM"))
    table.check_table()
    records.self_test()
    clients = chosen.client or list(table.CLIENTS)
    flows = [flow for flow in table.FLOWS if not chosen.flow or flow in chosen.flow]
    if chosen.bootstrap:
        flows = [flow for flow in flows if flow not in NEEDS_RESTART]
    if chosen.bootstrap or chosen.kafka or chosen.nodes > 1:
        flows = [flow for flow in flows if flow not in OWN_BROKER]
    if chosen.kafka:
        flows = [flow for flow in flows if flow != "delay"]
    if chosen.nodes > 1:
        flows = [flow for flow in flows if flow != "crowd"]
    if chosen.login:
        flows = [flow for flow in flows if flow in secured.FLOWS]
    if chosen.binary:
        brokers.Broker.binary = chosen.binary.resolve()
    began = time.monotonic()
    try:
        install.everything(clients, with_kafka_broker=chosen.kafka)
    except install.CannotInstall as error:
        say(f"✗ cannot install: {error}")
        return 1
    say(f"clients ready ({time.monotonic() - began:.1f} s)")
    if chosen.install_only:
        say(f"the workers' Python: {install.PYTHON}")
        return 0
    with install.alone("compat"):
        return test(chosen, clients, flows)


def test(chosen, clients, flows):
    """Runs the flows against one broker."""
    began = time.monotonic()

    if chosen.bootstrap:
        broker = brokers.Elsewhere(chosen.bootstrap)
    elif chosen.nodes > 1:
        broker = cluster.Cluster(WORK / "broker", chosen.nodes)
    else:
        kind = brokers.KafkaBroker if chosen.kafka else brokers.Broker
        broker = kind(WORK / "broker")
    if chosen.login:
        secured.prepare(broker, chosen.login)
    crowd = kind(WORK / "crowd") if "crowd" in flows else None
    results = report.Results(clients, flows)
    problem = None
    try:
        say(f"{broker.name} answers on {broker.bootstrap} after {broker.start() * 1000:.0f} ms")
        if chosen.login:
            secured.admit(broker, chosen.login)
        run = session.Session(broker, crowd, results, WORK, chosen.seconds, say)
        problem = run.run(f"compat{int(time.time()) % 100_000}", int(time.time() * 1000) - 3_600_000)
        if broker.ended() is None:
            broker.stop()
    except (brokers.BrokerFault, OSError) as error:
        problem = str(error)
    finally:
        broker.kill()
    code = finish(results, chosen, problem, broker.complaints() + (crowd.complaints() if crowd else []))
    say(f"{time.monotonic() - began:.0f} s in total")
    return code


if __name__ == "__main__":
    sys.exit(main())
