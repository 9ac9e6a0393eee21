"""Measures long runs beside Apache Kafka, and saves the rows of each in docs/benchmarks; `cargo xtask bench --endurance` runs it."""

import argparse
import json
import os
import statistics
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "compat"))

import acknowledgements
import hour
from servers import HERE, NAMES, WORK, Figures, Servers

from clients.mqtt.lab import MOSQUITTO_PIN
from harness import brokers, install, natsserver, preload, publishing, rabbitmq
from harness.lab import expect

PARTS = ("hour", "paper", "backlog", "slow-nodes", "stalls", "device-stalls", "acknowledgements", "mqtt-acknowledgements", "background")
PEERS = {"Kafka": "Apache Kafka 4.4.0", "RabbitMQ": f"RabbitMQ {rabbitmq.VERSION}", "NATS": f"nats-server {natsserver.VERSION}",
         "Mosquitto": f"Mosquitto {MOSQUITTO_PIN.partition('=')[2]}"}
# The servers of the parts that do not run just Walser and Kafka.
SERVERS = {"slow-nodes": [*NAMES, "RabbitMQ"], "stalls": ["Walser", "RabbitMQ"], "acknowledgements": [*NAMES, "RabbitMQ", "NATS"],
           "mqtt-acknowledgements": ["Walser", "Mosquitto"], "background": ["Walser"], "device-stalls": ["Walser", "RabbitMQ"]}
# The records of a run, by the records in a batch.
PAPER_RECORDS = {50: 10_000_000, 1: 1_000_000}
BACKLOG_RECORDS, BACKLOG_BYTES = 300_000_000, 100
LIVE_RATE, LIVE_WARM_SECONDS, LIVE_SECONDS = 1_000, 10, 20


def paper(names: list[str], scale: float) -> publishing.Table:
    """The experiment of Kafka's first paper: one producer without acknowledgements or syncs, and then one consumer."""
    rows = [["records in a batch", "server", "produced a second", "consumed a second"]]
    for name in names:
        with ExitStack() as cleanup:
            servers = Servers(name, 1, cleanup)
            for batch, count in PAPER_RECORDS.items():
                found: list[Figures] = []
                # The first run warms the broker up.
                for repeat, share in enumerate([0.1, *[1] * publishing.REPEATS]):
                    topic = f"batch-{batch}-{repeat}"
                    servers.create(topic, 1, *["durability=relaxed"] * (name == "Walser"))
                    found += servers.load("paper", topic, batch, int(count * scale * share))
                    servers.walser("topic", "delete", "--yes", topic)
                rows.append([str(batch), name, *(publishing.spread([it[key] for it in found[1:]]) for key in ("produced", "consumed"))])
                print(rows[-1], flush=True)
    return rows


def backlog(name: str, count: int) -> dict[str, str]:
    """What a backlog costs, and what it does to a producer and to consumers at the tail of another topic."""
    with ExitStack() as cleanup, ThreadPoolExecutor() as pool:
        servers = Servers(name, 1, cleanup)

        def bench(*words: str) -> float:
            began, done = time.monotonic(), servers.walser("bench", *words)
            expect(f"bench {words[0]}", done.stderr if done.returncode else json.loads(done.stdout)["records"], count)
            return count / (time.monotonic() - began)

        def live(topic: str, counts: Callable[[], bool] = lambda: True) -> list[Figures]:
            servers.create(topic, 1)
            return [it for it in servers.load("steady", topic, 1, LIVE_RATE, LIVE_WARM_SECONDS, LIVE_SECONDS) if "second" in it and counts()]

        live("warming")
        seconds = {"before": live("before")}
        servers.create("backlog", 6)
        cells = {"records": f"{count:,}", "written a second": f"{bench('produce', 'backlog', f'--records={count}', f'--size={BACKLOG_BYTES}'):,.0f}"}
        os.sync()
        cells |= {"disk, GB": f"{servers.gigabytes_on_disk():.1f}", "memory, MB": f"{servers.megabytes_in_memory():,.0f}"}
        seconds["with it"] = live("with")
        for path in servers.nodes[0].data.rglob("*.log"):
            with path.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        reading = pool.submit(bench, "consume", "backlog")
        seconds["while it is read"] = live("beside", reading.running)
        expect("the reader ran beside the live load", len(seconds["while it is read"]) >= LIVE_SECONDS / 3, True)
        cells["read from the disk a second"] = f"{reading.result():,.0f}"
    for key, who in (("ack_p99_ms", "a producer's"), ("read_p99_ms", "a consumer's")):
        cells |= {f"{who} p99 {when}, ms": f"{statistics.median(it[key] for it in found):.1f}" for when, found in seconds.items()}
    return cells


def measure(part: str, names: list[str], scale: float, plots: Path) -> publishing.Table:
    """Runs one part."""
    if part == "slow-nodes":
        # Its clients are installed only now.
        import slow_nodes

        return slow_nodes.table(names)
    if part == "stalls":
        import stalls

        return stalls.table(names)
    if part == "mqtt-acknowledgements":
        import mqtt_acknowledgements

        return mqtt_acknowledgements.table(names)
    if part == "device-stalls":
        import device_stalls

        return device_stalls.table(names)
    if part == "background":
        import background

        return background.table()
    if part == "acknowledgements":
        return acknowledgements.table(names)
    if part == "paper":
        return paper(names, scale)
    if part == "backlog":
        columns = [backlog(it, int(BACKLOG_RECORDS * scale)) for it in names]
        return [["a backlog", *names], *([row, *(it[row] for it in columns)] for row in columns[0])]
    seconds = {"Walser": 3600, "Kafka": 600}
    runs = {it: hour.run(it, int(seconds[it] * scale), max(60, int(600 * scale))) for it in names}
    hour.plot(runs, plots / "hour.png")
    return hour.table(runs)


def main() -> None:
    """Publishes a part that runs in full size, and prints any other."""
    parser = argparse.ArgumentParser(prog="cargo xtask bench --endurance", description=__doc__)
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser to measure")
    parser.add_argument("part", choices=PARTS)
    parser.add_argument("--server", nargs="+", choices=["Walser", *PEERS], help="the default is all that the part knows")
    parser.add_argument("--scale", type=float, default=1, help="multiplies the minutes and the numbers of records")
    options = parser.parse_args()
    known = SERVERS.get(options.part, list(NAMES))
    options.server = options.server or known
    if not set(options.server) <= set(known):
        parser.error(f"this part runs only {' and '.join(known)}")

    tools = install.python_tool("endurance", HERE / "requirements.txt").ready()
    if Path(sys.prefix) != tools:
        os.execv(tools / "bin/python", [str(tools / "bin/python"), *sys.argv])
    install.kafka()
    brokers.Broker.binary = options.binary.resolve()
    if options.part in SERVERS and options.part != "slow-nodes":
        acknowledgements.prepare()
    if "RabbitMQ" in options.server:
        rabbitmq.isolate()
    if options.part in SERVERS:
        preload.require_dynamic(brokers.Broker.binary)
    is_whole = options.scale == 1 and "Walser" in options.server
    broken = publishing.obstacles(brokers.Broker.binary, publishing.REPEATS, is_warm=True) if is_whole else ["it is not whole"]
    if is_whole and broken:
        sys.exit(f"This run could not be published: {'; '.join(broken)}.")
    measured = publishing.circumstances(*(PEERS[it] for it in options.server if it in PEERS), has_java=True)
    with install.alone("endurance"):
        table = measure(options.part, options.server, options.scale, WORK if broken else publishing.PAGES)
    publishing.publish(options.part, [table], measured, broken)


if __name__ == "__main__":
    main()
