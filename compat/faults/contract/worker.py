"""The process of one way: `worker.py WAY HOST...`. It runs both lanes, and takes orders until its input ends.

| order | meaning |
|---|---|
| `via HOSTS HOSTS` | the nodes for writers and for readers, each with commas, the first one preferred |
| `away`, `back` | the reader of the waiting lane leaves, or returns |
| `reconnect` | the reader of the live lane starts a new client |
| `rest`, `idle`, `work` | the writers pause, the readers that poll pause too, or all go on |
| `hurry N` | the writers hardly pause until so many messages are acknowledged |
| `send KIND N` | the waiting lane sends so many messages at once |
"""

import importlib
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable
from pathlib import Path

# Last, so that `rocketmq`, `nats` and `stomp` are the clients and not the folders of their checks.
sys.path += [str(Path(__file__).resolve().parents[3] / it) for it in ("compat", "packaging/python")]

from faults.contract import history, logins
from faults.contract.lane import POLL_SECONDS, Adapter, Lane, Route
from faults.contract.ways import table


def attempt(lane: Lane, work: Callable[[str], None], route: Route) -> None:
    """Runs one connection of a client."""
    host = route.host
    try:
        work(host)
    except Exception as error:  # noqa: BLE001 - each client has exceptions of its own
        lane.note(history.ERROR, f"{work.__name__} at {host}: {error!r}")
        print(f"{time.monotonic():.3f} {lane.name}", *traceback.format_exception(error, limit=2), file=sys.stderr)
        route.fail(host)
        time.sleep(POLL_SECONDS)


def write(adapter: Adapter) -> None:
    """The writer's thread."""
    adapter.lane.has_reader.wait()
    while True:
        attempt(adapter.lane, adapter.write, adapter.outbox.route)
        adapter.outbox.close(history.UNKNOWN)


def read(adapter: Adapter) -> None:
    """The reader's thread."""
    while True:
        attempt(adapter.lane, adapter.read, adapter.inbox.route)
        while adapter.lane.is_away:
            adapter.lane.note(history.AWAY)
            time.sleep(POLL_SECONDS)


def serve(adapter: Adapter) -> None:
    """The third client's thread."""
    route = Route(adapter.inbox.route.hosts)
    while True:
        attempt(adapter.lane, adapter.serve, route)


def run_as(user: str, work: Callable[[Adapter], None], adapter: Adapter) -> None:
    """The body of a thread."""
    logins.THREAD.user, logins.THREAD.prefix = user, adapter.lane.way.user_prefix
    work(adapter)


def main() -> None:
    """Starts the threads, and passes the orders on."""
    way = (table.WAYS | {it.name: it for it in (table.BULK, table.LINES)})[sys.argv[1]]
    module, _, name = way.adapter.partition(".")
    new_adapter = getattr(importlib.import_module(f"faults.contract.ways.{module}"), name)
    live, waiting = lanes = [Lane(it, way, sys.argv[2:]) for it in table.LANES]
    for adapter in map(new_adapter, lanes):
        users = [logins.BYSTANDER] * 3 if adapter.lane is waiting else [logins.WRITER, logins.READER, logins.BYSTANDER]
        if logins.key_file(Path.home(), logins.STRANGER).exists():
            users = [logins.STRANGER] * 3
            adapter.lane.has_reader.set()
        for user, work in zip(users, (write, read, serve), strict=True):
            threading.Thread(target=run_as, args=(user, work, adapter), daemon=True).start()
    for line in sys.stdin:
        order, *words = line.split()
        if order in ("away", "back"):
            waiting.is_away = order == "away"
        elif order == "reconnect":
            live.must_reconnect = True
        elif order == "send":
            waiting.urgent += [words[0]] * int(words[1])
        for lane in lanes:
            if order == "via":
                lane.outbox.route.hosts, lane.inbox.route.hosts = (it.split(",") for it in words)
            elif order == "hurry":
                lane.wanted = max(lane.wanted, int(words[0]))
            elif order in ("rest", "idle", "work"):
                lane.is_resting, lane.is_idle = order != "work", order == "idle"
    # Some clients have threads that never end.
    os._exit(0)


if __name__ == "__main__":
    main()
