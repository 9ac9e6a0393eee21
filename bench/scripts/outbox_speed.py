"""Prints how fast a relay is, and what the trigger costs a program. It judges no figure."""

import argparse
import random
import statistics
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[2] / "compat"))

from harness import brokers, environments, install
from tools.outbox import needs

environments.activate(needs.CLIENTS)
needs.prepare()

from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition
from postgres import program

from harness.lab import expect
from harness.publishing import anonymous_bytes, circumstances, cpu_seconds, spread
from tools.outbox.site import INSERT, PREFIX, Site

REPEATS, BACKLOG, PARTITIONS, SECONDS = 3, 300_000, 4, 8
ROWS = """INSERT INTO {table} (aggregatetype, aggregateid, type, payload)
    SELECT 'order', floor(random() * 10000), 'event', to_jsonb(repeat('x', 198)) FROM generate_series(1, {count})"""


def drain(site: Site, database: Any) -> None:
    """Waits until the queue is empty."""
    while database.execute("SELECT FROM walser_outbox.outbox_walser WHERE NOT is_held ORDER BY number LIMIT 1").rowcount:
        time.sleep(0.05)
    expect("the refused rows", site.drain()["refused"], 0)


def write(site: Site, table: str, count: int) -> int:
    """Four programs commit so many rows at a time. Returns the number of all rows."""
    (script := site.work / "script.sql").write_text(ROWS.format(table=table, count=count))
    said = subprocess.check_output([program("pgbench"), "-n", "-Mprepared", "-c4", f"-T{SECONDS}", "-f", script, site.url], text=True)
    return count * int(said.partition("actually processed: ")[2].split()[0])


def delays_ms(site: Site, database: Any, name: str) -> list[float]:
    """From before the commit until a consumer has the record, at about 100 rows a second."""
    def send() -> None:
        for _ in range(100 * SECONDS):
            time.sleep(random.uniform(0, 0.02))
            database.execute(INSERT, [name, "key", str(time.monotonic())])

    site.create(name, 1)
    with closing(Consumer(site.client | {"group.id": "speed"})) as consumer:
        consumer.assign([TopicPartition(PREFIX + name, 0, OFFSET_BEGINNING)])
        consumer.poll(1)
        (thread := threading.Thread(target=send)).start()
        found = [-1000 * (float(consumer.poll(30).value()) - time.monotonic()) for _ in range(100 * SECONDS)]
    thread.join()
    return found


def measure(site: Site) -> None:
    """Rows have 200 bytes. PostgreSQL and the broker sync, and share the machine with the programs."""
    database, figures = site.open(), dict[str, list[float]]()
    database.execute("CREATE TABLE plain (LIKE outbox INCLUDING ALL)")
    site.create("order", PARTITIONS)
    for repeat in range(REPEATS):
        found = {}
        database.execute(ROWS.format(table="outbox", count=BACKLOG))
        database.execute("CHECKPOINT")
        began, relay = time.monotonic(), site.relay()
        drain(site, database)
        found["rows a second from a backlog"] = BACKLOG / (time.monotonic() - began)
        found["MB of the relay"] = anonymous_bytes(relay.pid) / 1e6
        for count in (100, 1):
            began, rows = time.monotonic(), write(site, "outbox", count)
            drain(site, database)
            found[f"rows a second from commit to topic, {count} in a transaction"] = rows / (time.monotonic() - began)
        found["commits a second into a table without the trigger"] = write(site, "plain", 1) / SECONDS
        database.execute("VACUUM")
        percentiles = statistics.quantiles(delays_ms(site, database, f"light{repeat}"), n=100)
        found |= {"ms from commit to consumer, median": percentiles[49], "ms from commit to consumer, p99": percentiles[98]}
        pids = [relay.pid, database.execute("SELECT pid FROM pg_locks WHERE locktype = 'advisory'").fetchone()[0]]
        before = sum(map(cpu_seconds, pids))
        time.sleep(4)
        found["% of a core for an idle relay and its session"] = 25 * (sum(map(cpu_seconds, pids)) - before)
        relay.terminate()
        relay.wait()
        for name, value in found.items():
            figures.setdefault(name, []).append(value)
    print(circumstances(f"PostgreSQL {database.info.server_version // 10000}"))
    for name, values in figures.items():
        print(f"| {name} | {spread(values, int(max(values) < 100))} |")


def main() -> None:
    """Measures one node."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser to measure")
    brokers.Broker.binary = parser.parse_args().binary.resolve()

    with install.alone("outbox"), ExitStack() as cleanup:
        site = Site(install.RUNS / "outbox" / "speed", 1, cleanup)
        measure(site)
        site.finish()


if __name__ == "__main__":
    main()
