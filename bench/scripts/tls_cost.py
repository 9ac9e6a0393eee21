"""Measures what TLS costs Walser and Apache Kafka; `cargo xtask bench --tls` calls it.

Each broker has a plain listener and one with TLS, with the same certificate. librdkafka writes and reads through them in
turns. The figure is the CPU time of the broker's process for each GB of values. Writes docs/benchmarks/tls.md.
"""

import argparse
import os
import statistics
import sys
import time
from collections import defaultdict
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "compat"))

from harness import brokers, install, publishing
from tools.admin.tools import until
from tools.security.shell import Shell, same

RECORD_BYTES, RECORDS = 16_000, 25_000
PROTOCOLS = ("PLAINTEXT", "SSL")
WARM_UP_ROUNDS = 8
Figures = dict[tuple[str, str], list[float]]


class Kafka(brokers.KafkaBroker):
    """Kafka with the heap, the collector and the compilers of its start script."""

    def command(self) -> list[str]:
        program, *words = super().command()
        return [program, "-Xms1g", "-Xmx1g", "-XX:+UseG1GC", *(word for word in words if not word.startswith("-X"))]


def cpu_seconds(broker: brokers.Broker) -> float:
    """What all threads of the broker have used so far."""
    assert broker.process is not None
    return publishing.cpu_seconds(broker.process.pid)


def measure(shell: Shell, broker: brokers.Broker, rounds: int) -> Figures:
    """CPU seconds for each GB in every round, by load and protocol."""
    ports = {"PLAINTEXT": broker.port, "SSL": brokers.free_port()}
    listeners = ",".join(f"{name}://127.0.0.1:{port}" for name, port in ports.items())
    if isinstance(broker, Kafka):
        listeners += f",CONTROLLER://127.0.0.1:{broker.controller_port}"
    broker.settings = {
        "listeners": listeners, "advertised.listeners": listeners, "log.segment.delete.delay.ms": "0",
        "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL",
        "ssl.keystore.location": str(shell.work / "broker.p12"), "ssl.keystore.password": "changeit",
    }
    unsynced = "" if isinstance(broker, Kafka) else "--config durability=relaxed"
    loads = {"produce": "-P -l values -X batch.num.messages=1 -X max.in.flight=5 -X socket.nagle.disable=true",
             "fetch": f"-C -o beginning -c {RECORDS} -f . -X queued.max.messages.kbytes=1000000"}
    figures: Figures = defaultdict(list)
    try:
        broker.start()
        until("the listener with TLS is open", lambda: brokers.listening(ports["SSL"]))
        for turn, protocol in enumerate(PROTOCOLS * rounds):
            shell.walser(f"topic create t{turn} --partitions 1 -b {broker.bootstrap} {unsynced}")
            kcat = f"kcat -b 127.0.0.1:{ports[protocol]} -t t{turn} -X security.protocol={protocol} -X ssl.ca.location=ca.crt"
            for load, options in loads.items():
                before = cpu_seconds(broker)
                printed = shell.run(*f"{kcat} {options}".split())
                figures[load, protocol].append((cpu_seconds(broker) - before) * 1e9 / (RECORDS * RECORD_BYTES))
            same("records read", len(printed), RECORDS)
            shell.walser(f"topic delete t{turn} -b {broker.bootstrap} --yes")
            # The deletion must not count for the next turn.
            time.sleep(0.5)
    finally:
        broker.kill()
    print(broker.name, {key: [round(it, 2) for it in values] for key, values in figures.items()}, flush=True)
    return figures


def table(kafka: Figures, walser: Figures, repeats: int) -> publishing.Table:
    """A row for each load and protocol, from the last rounds."""
    rows = [["load", "Kafka, CPU seconds per GB", "Walser, CPU seconds per GB", "Walser to Kafka"]]
    for load, protocol in sorted(walser, key=lambda it: it[0] == "fetch"):
        theirs, ours = kafka[load, protocol][-repeats:], walser[load, protocol][-repeats:]
        rows.append([load + " with TLS" * (protocol == "SSL"), publishing.spread(theirs, 2), publishing.spread(ours, 2),
                     f"{statistics.median(ours) / statistics.median(theirs):.2f}"])
    return rows


def main() -> None:
    """Measures both brokers and writes the page."""
    parser = argparse.ArgumentParser(prog="cargo xtask bench --tls", description=__doc__)
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the broker to run")
    parser.add_argument("--warm-up", type=int, default=WARM_UP_ROUNDS, help="rounds before Kafka is measured")
    parser.add_argument("--repeats", type=int, default=publishing.REPEATS, help="rounds that count")
    chosen = parser.parse_args()
    brokers.Broker.binary = chosen.binary.resolve()
    install.everything(["kcat", "kafka-tools"])
    install.need("openssl", "openssl")
    broken = publishing.obstacles(brokers.Broker.binary, chosen.repeats, chosen.warm_up >= WARM_UP_ROUNDS)
    shell = Shell(install.RUNS / "security" / "cost")
    shell.certify("ca", "/CN=Example CA")
    shell.certify("broker", "/CN=broker")
    (shell.work / "values").write_text(f"{os.urandom(RECORD_BYTES // 2).hex()}\n" * RECORDS)
    walser = measure(shell, brokers.Broker(shell.work / "walser"), 1 + chosen.repeats)
    kafka = measure(shell, Kafka(shell.work / "kafka"), chosen.warm_up + chosen.repeats)
    (shell.work / "values").unlink()
    publishing.publish("tls", [table(kafka, walser, chosen.repeats)], publishing.circumstances("Kafka 4.4.0", has_java=True), broken)


if __name__ == "__main__":
    main()
