"""Relays, brokers and the database fail. Every row must be stored once, in the order of its key."""

import random
import shutil
import signal
import threading
import time
from contextlib import closing, suppress
from typing import Any

import psycopg

from harness import brokers
from harness.lab import PATIENCE_SECONDS, expect, until
from tools.outbox import proxy
from tools.outbox.proxy import Proxy
from tools.outbox.site import INSERT, Site, metrics

KEYS = 20
COUNTERS = f"CREATE TABLE counters AS SELECT key, 0 AS count FROM generate_series(1, {KEYS}) key"
# One transaction, which numbers the messages of each of some keys.
WRITE = """WITH counted AS (UPDATE counters SET count = count + 1 WHERE key = ANY(%s) RETURNING *)
    INSERT INTO outbox (aggregatetype, aggregateid, type, payload) SELECT 'order', key, 'event', to_jsonb(count) FROM counted"""
ALL = list(range(1, KEYS + 1))
KILLING_SECONDS = 3


def prepare(site: Site) -> Any:
    """Starts all, and returns a connection to the database."""
    database = site.open()
    database.execute(COUNTERS)
    site.create("order", 4)
    return database


def compare(site: Site) -> None:
    """The topic has to have each key's numbers, once and in order."""
    expect("the refused rows", site.drain()["rows"], [])
    found = site.by_key("order")
    for key, count in site.connect().execute("SELECT key::text, count FROM counters").fetchall():
        numbers = found.get(key, [])
        wrong = next((it for it, number in enumerate(numbers) if number != it + 1), len(numbers))
        expect(f"key {key} from its message {wrong + 1} on", numbers[wrong:], list(range(wrong + 1, count + 1)))


def stop_at(site: Site, step: int) -> tuple[Any, Proxy]:
    """Starts a relay, and waits until it has reached a step."""
    between = Proxy(site.postgres.port, step)
    relay = site.relay(between.url)
    expect(f"whether the relay has reached step {step}", between.has_stopped.wait(PATIENCE_SECONDS), True)
    return relay, between


def steps(site: Site) -> None:
    """A relay dies at each step of a round. Its successor dies at each step too, or finishes."""
    database = prepare(site)
    for first in range(4):
        for step in (first, *range(4), first):
            database.execute(WRITE, [ALL])
            relay, between = stop_at(site, step)
            relay.kill()
            between.go_on(passes=False)
        relay = site.relay()
        compare(site)
        relay.kill()
    # A planted bug: the list of batches is lost. The comparison has to notice.
    database.execute(WRITE, [ALL])
    relay, between = stop_at(site, proxy.BEFORE_END)
    relay.kill()
    between.go_on(passes=False)
    database.execute("UPDATE walser_outbox.outbox_walser_round SET batches = NULL")
    site.relay()
    site.drain()
    with suppress(RuntimeError):
        compare(site)
        raise AssertionError("the comparison misses rows that are stored twice")


def edited(site: Site) -> None:
    """A person changes the queue after a round was cut short. No row is then stored twice or dropped without a word."""
    database = site.open()
    for name, change, wanted, refused in [("emptied", "TRUNCATE walser_outbox.outbox_walser RESTART IDENTITY", [1, 2, 3], 0),
                                          ("shortened", "DELETE FROM walser_outbox.outbox_walser WHERE payload = '2'", [1, 2], 1)]:
        for number in "12":
            database.execute(INSERT, [name, "key", number])
        relay, between = stop_at(site, proxy.BEFORE_END)
        relay.kill()
        between.go_on(passes=False)
        database.execute(change)
        database.execute(INSERT, [name, "key", "3"])
        relay = site.relay()
        expect(f"the {name} queue", (site.drain()["refused"], site.by_key(name)), (refused, {"key": wanted}))
        relay.kill()


def stalled(site: Site) -> None:
    """A partition takes no writes. The other batches of its round leave the list, so that they are never sent again."""
    database = prepare(site)
    site.create("strict", 1, "min.insync.replicas=3")
    site.nodes[-1].stop()
    database.execute(INSERT, ["strict", "key", "1"])
    database.execute(WRITE, [ALL])
    site.relay()
    until("the end of the round", lambda: site.outbox("status")["waiting"] == 1, 2 * PATIENCE_SECONDS)
    site.nodes[-1].start()
    compare(site)
    expect("the row that has waited", site.by_key("strict"), {"key": [1]})


def frozen(site: Site) -> None:
    """A relay freezes before it sends. Another takes over, and the first then sends its old batches."""
    database, port = prepare(site), brokers.free_port()
    database.execute(WRITE, [ALL])
    relay, between = stop_at(site, proxy.AFTER_BEGIN)
    relay.send_signal(signal.SIGSTOP)
    between.go_on(passes=True)
    site.relay(f"--metrics=127.0.0.1:{port}")
    expect("the second relay", [metrics(port)[it] for it in ("active", "waiting_rows")], [0, KEYS])
    for _ in range(8):
        database.execute(WRITE, [ALL])
        site.drain()
    relay.send_signal(signal.SIGCONT)
    until("the first relay to notice", lambda: "cannot publish" in site.log.read_text())
    database.execute(WRITE, [ALL])
    compare(site)
    expect("the second relay", [metrics(port)[it] for it in ("active", "published_total")], [1, 10 * KEYS])


def wiped(site: Site) -> None:
    """An empty cluster replaces the broker during a round, and gives out the same producer id again."""
    database = prepare(site)
    database.execute(WRITE, [ALL])
    relay, between = stop_at(site, proxy.BEFORE_END)
    relay.kill()
    between.go_on(passes=False)
    site.brokers.stop()
    shutil.rmtree(site.brokers.data)
    port = brokers.free_port()
    site.relay(f"--metrics=127.0.0.1:{port}")
    until("the metrics to name the trouble", lambda: (it := metrics(port))["broker_errors_total"] and it["lag_seconds"] > 0)
    site.start()
    site.drain()
    database.execute(WRITE, [ALL])
    compare(site)


def storm(site: Site) -> None:
    """Programs write, while two relays, the nodes and the database are killed at random."""
    prepare(site)
    is_over, dice = threading.Event(), random.Random(1)

    def write() -> None:
        while not is_over.wait(0.05):
            with suppress(psycopg.OperationalError), closing(psycopg.connect(site.url, autocommit=True)) as database:
                while not is_over.wait(0.005):
                    database.execute(WRITE, [[random.choice(ALL)]])

    writers, relays = [threading.Thread(target=write) for _ in range(3)], [site.relay(), site.relay()]
    site.cleanup.callback(is_over.set)
    for writer in writers:
        writer.start()
    for fault in ["node", "database"] * site.size:
        end = time.monotonic() + KILLING_SECONDS
        while time.monotonic() < end:
            time.sleep(dice.uniform(0, 0.3))
            expect("the exit codes of the relays", [it.poll() for it in relays], [None, None])
            relays.pop(dice.randrange(2)).kill()
            relays.append(site.relay())
        if fault == "node":
            (node := dice.choice(site.nodes)).kill()
            time.sleep(dice.uniform(0, 2))
            node.start()
        else:
            site.postgres.crash()
            site.postgres.start()
    time.sleep(1)
    is_over.set()
    for writer in writers:
        writer.join()
    compare(site)
    site.connect().execute(INSERT, ["last", "key", "1"])
    site.drain()
    expect("a row after the storm", site.by_key("last"), {"key": [1]})
