"""Runs the flows of one client in its own process and reports each check as a line of JSON.

Started by `run.py` with the virtual environment's Python; also runs alone, with the Python that
`cargo xtask compat --install-only` names:
`PYTHON compat/clients/kafka/worker.py --client kcat --bootstrap HOST:PORT --prefix p --flow seek`.
Between two parts (see `main`) it prints a `barrier` line and reads standard input. The line `{"hurry": true}` makes
pumps write fast, and `false` ends that. Any other line ends the wait and brings what the other clients shared.
Only these lines go to standard output. The clients' own output goes to standard error.
"""

import argparse
import concurrent.futures
import faulthandler
import importlib
import json
import os
import signal
import sys
import threading
import time
import traceback
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT))

from clients.kafka.adapters import login  # noqa: E402
from clients.kafka.flows import (  # noqa: E402
    admin, cluster, codecs, compaction, crowd, cuts, damage, delay, errors, groups, members, missing_dir, names, pump,
    restart, seek, table, text, topics, transactions, verifiable,
)
from clients.kafka.flows.adapter import HURRY  # noqa: E402
from clients.kafka.flows.context import Context  # noqa: E402
from clients.kafka.flows.patience import Patience, is_failover  # noqa: E402
from harness import brokers, install, kills  # noqa: E402

# Flows with long waits come first; others run meanwhile.
ORDER = {
    "cuts": cuts.cuts,
    "compaction": compaction.compaction,
    "delay": delay.delay,
    "paused": members.paused,
    "four": members.four,
    "static": members.static,
    "resets": members.resets,
    "group": groups.group,
    "cooperative": groups.cooperative,
    "consumer": members.consumer,
    "migration": groups.migration,
    "transactions": transactions.transactions,
    "read-committed": transactions.read_committed,
    "verifiable": verifiable.verifiable,
    "restart": restart.restart,
    "codecs": codecs.codecs,
    "topics": topics.topics,
    "seek": seek.seek,
    "damage": damage.damage,
    "missing-dir": missing_dir.missing_dir,
    "text": text.text,
    "perf": text.perf,
    "errors": errors.errors,
    "admin": admin.admin,
    "cluster": cluster.cluster,
    "interop": codecs.interop,
    "names": names.names,
    "crowd": crowd.crowd,
    "pump": pump.pump,
}
# These keep writing until the broker has restarted. If they ran beside the other flows, they would slow down the last
# clients for minutes. So all clients run them at the same time.
OPEN_ACROSS_RESTART = ("restart", "pump")
# Leaves the number of replicas to the cluster, which makes up to three.
BY_DEFAULT = -1
# How often a flow may start while nodes die.
ATTEMPTS = 3


class Reporter:
    """Prints lines of JSON to standard output, and redirects what clients print to standard error."""

    def __init__(self):
        self._lock = threading.Lock()
        self._out = os.fdopen(os.dup(1), "w")
        os.dup2(2, 1)

    def __call__(self, event):
        with self._lock:
            print(json.dumps(event), file=self._out, flush=True)


def open_adapter(client, bootstrap, work):
    """The adapter of a client; it has the name of the client even if several versions share the adapter."""
    entry = table.CLIENTS[client]
    module = importlib.import_module(f"clients.kafka.adapters.{entry.module}.adapter")
    adapter = module.open_adapter(bootstrap, work, *([entry.variant] if entry.variant else []))
    adapter.name = client
    return adapter


def started(name, ctx):
    """A flow. If its client gives up in a failover before the first `yield`, it starts again with new topics.

    Checks that have failed until then still count.
    """
    for attempt in range(1, ATTEMPTS + 1):
        flow = ORDER[name](ctx if attempt == 1 else ctx.afresh(attempt))
        try:
            next(flow)
            break
        except StopIteration:
            return
        except Exception as error:
            if ctx.nodes == 1 or attempt == ATTEMPTS or not is_failover(error):
                raise
            traceback.print_exc()
            ctx.again("flow", name, error)
            time.sleep(kills.DOWN_SECONDS)
            ctx.adapter.reconnect()
    yield
    yield from flow


def step(name, flow, ctx, report):
    """Runs a flow up to its next `yield` or its end; returns it if it has not ended."""
    began = time.monotonic()
    waiting = None
    try:
        next(flow)
        waiting = flow
    except StopIteration:
        pass
    except Exception as error:  # a flow that breaks is a red cell, not the end of the run
        traceback.print_exc()
        place = traceback.extract_tb(error.__traceback__)[-1]
        where = f"{os.path.basename(place.filename)}:{place.lineno}"
        report({"event": "broke", "flow": name, "detail": f"{type(error).__name__} in {where}: {error}"})
    seconds = round(time.monotonic() - began, 2)
    report({"event": "flow", "flow": name, "ended": waiting is None, "seconds": seconds})
    return waiting


def steps(flows, ctx, report):
    """Runs one step of each flow, several at once if the client allows it."""
    with concurrent.futures.ThreadPoolExecutor(ctx.adapter.parallel) as pool:
        running = {name: pool.submit(step, name, flow, ctx, report) for name, flow in flows.items()}
    waiting = {name: done.result() for name, done in running.items()}
    return {name: flow for name, flow in waiting.items() if flow is not None}


def barrier(ctx, report):
    """Waits until all clients are here and the broker is ready; returns what the session sends."""
    report({"event": "barrier", "shared": ctx.shared})
    while "hurry" in (told := json.loads(sys.stdin.readline() or "{}")):
        (HURRY.set if told["hurry"] else HURRY.clear)()
    return told


def main():
    """Runs seven parts with barriers between them. The broker restarts at the third barrier and is killed at the last."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--client", choices=table.CLIENTS, required=True)
    parser.add_argument("--bootstrap", required=True, metavar="HOST:PORT")
    parser.add_argument("--prefix", required=True, help="prefix of this run's topics and groups")
    parser.add_argument("--broker", default="walser", help="which broker it is: walser or kafka")
    parser.add_argument("--nodes", type=int, default=1, help="how many nodes the broker has")
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the program of a flow's own broker")
    parser.add_argument("--flow", action="append", choices=list(table.FLOWS), help="only these flows")
    parser.add_argument("--base-ms", type=int, default=int(time.time() * 1000) - 3_600_000,
                        help="timestamp of the first record")
    parser.add_argument("--work", type=Path, default=install.RUNS / "compat")
    options = parser.parse_args()

    report = Reporter()
    # Shows in the log where a flow hangs.
    faulthandler.register(signal.SIGUSR1)
    work = options.work / options.client
    work.mkdir(parents=True, exist_ok=True)
    adapter = open_adapter(options.client, login.ADDRESS or options.bootstrap, work)
    adapter.own = f"{options.prefix}.{options.client}."
    if options.nodes > 1:
        adapter.replicas = BY_DEFAULT
    brokers.Broker.binary = options.binary
    report({"event": "version", "version": adapter.version()})
    ctx = Context(adapter, {
        "bootstrap": options.bootstrap,
        "prefix": options.prefix,
        "broker": options.broker,
        "nodes": options.nodes,
        "base_ms": options.base_ms,
        "words": install.WORDS,
        "work": work,
        "open": lambda bootstrap: open_adapter(options.client, bootstrap, work),
    }, report)
    if options.nodes > 1:
        Patience(ctx).apply()
    flows = {name: started(name, ctx) for name in ORDER if not options.flow or name in options.flow}
    across = {name: flows.pop(name) for name in OPEN_ACROSS_RESTART if name in flows}
    calm = {name: flows.pop(name) for name in list(flows) if not ctx.reads_through_restarts and name != "topics"}
    flows = steps(flows, ctx, report)
    barrier(ctx, report)
    flows |= steps(calm, ctx, report)
    barrier(ctx, report)
    across = steps(across, ctx, report)
    told = barrier(ctx, report)
    ctx.peers, ctx.crowd = told.get("peers", {}), told.get("crowd")
    across = steps(across, ctx, report)
    barrier(ctx, report)
    steps(flows, ctx, report)
    barrier(ctx, report)
    across = steps(across, ctx, report)
    barrier(ctx, report)
    steps(across, ctx, report)
    adapter.close()
    report({"event": "done", "tools": getattr(adapter, "tools_used", {})})
    # A thread that a client left behind must not keep the process alive.
    os._exit(0)


if __name__ == "__main__":
    main()
