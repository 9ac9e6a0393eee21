"""Runs the scenarios. Those of a stage share its servers, and all share one program of each client."""

import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from clients.remoting.bridge import Bridge
from clients.remoting.scenarios import admin, consuming, guards, kills, protocols, sending
from clients.remoting.scene import SCENARIOS, Scene
from clients.remoting.sites import Apache, Site, Walser
from harness import install
from harness.lab import PEER, Outcomes

WORK = install.RUNS / "remoting"
# The modules with their titles on the page.
PARTS = {sending: "Producers", consuming: "Consumers", admin: "mqadmin", protocols: "Other protocols and tools",
         guards: "Logins and bad input", kills: "Kills"}
# The stages of a wave run side by side. Failed logins delay others from the same address, so they have a stage of their own.
WAVES = [("open",), ("secured", "strangers", "balanced", "listed", "shop")]
# Apache takes much more CPU time to start.
PEER_WAVES = [("open",), ("secured", "strangers"), ("balanced", "shop")]
# Scenarios at a time. Most of them wait most of the time.
THREADS = 40
# The longest wait before the next one starts, in tenths of a second.
PACE_STEPS_MAX = 20
# Whatever a scenario raises is its failure.
OUTCOMES = Outcomes("peer", [Exception])
# The clients whose program has sent a message.
WARM: set[str] = set()
WARMING = threading.Lock()
# A client and a scenario.
Case = tuple[str, str]


def part_of(name: str) -> str:
    """The module of a scenario."""
    return SCENARIOS[name].check.__module__.rpartition(".")[2]


def cases(size: int, clients: list[str], names: set[str]) -> list[Case]:
    """What runs with so many nodes. `names` are those of scenarios, modules or stages; none means all."""
    return [(client, name) for name, it in SCENARIOS.items() for client in clients
            if client in (it.clients or clients) and (it.on_peer or size != PEER) and (it.stage != "listed" or size > 1)
            and (not names or names & {name, part_of(name), it.stage})]


def pace() -> None:
    """Lets the machine catch up before the next scenario. Clients that start all at once miss their own timeouts."""
    for _ in range(PACE_STEPS_MAX):
        time.sleep(0.1)
        runnable = int(Path("/proc/loadavg").read_text().split()[3].partition("/")[0])
        if runnable <= 2 * (os.cpu_count() or 1):
            return


def warm_up(site: Site, bridge: Bridge) -> None:
    """Lets a new program load its classes. Meanwhile it would miss timeouts that cannot be set."""
    with WARMING, ExitStack() as cleanup:
        if bridge.client not in WARM:
            scene = Scene(f"warm-{bridge.client}", site, bridge, cleanup)
            site.create(scene.name, 1)
            scene.producer(user=site.admin[0], secret=site.admin[1]).tries("warm")
            WARM.add(bridge.client)


def run_stage(stage: str, size: int, chosen: list[Case], bridges: dict[str, Bridge], cleanup: ExitStack) -> None:
    """Starts the servers, and runs the cases."""
    def play(client: str, name: str, own: ExitStack) -> None:
        scene = Scene(f"{name}-{client}".replace("_", "-"), site, bridges[client], own, len(chosen))
        if SCENARIOS[name].queues:
            site.create(scene.name, SCENARIOS[name].queues)
        SCENARIOS[name].check(scene)

    work, is_secured = WORK / f"{stage}-{size or 'peer'}", stage in ("secured", "strangers")
    site: Site = (Apache(work, cleanup, is_secured, any(name == "grpc" for _, name in chosen)) if size == PEER
                  else Walser(work, size, cleanup, is_secured, stage == "balanced"))
    for client in dict(chosen):
        warm_up(site, bridges[client])
    with ThreadPoolExecutor(THREADS) as pool:
        for client, name in sorted(chosen, key=lambda it: not SCENARIOS[it[1]].is_slow):
            pool.submit(OUTCOMES.attempt, f"{client} {name}", size, partial(play, client, name))
            pace()
    site.finish()


def run(size: int, chosen: list[Case], bridges: dict[str, Bridge]) -> None:
    """Runs the cases with so many nodes."""
    # The stages of a single client fit on two cores together.
    for wave in PEER_WAVES if size == PEER else WAVES if len(dict(chosen)) > 1 else [sum(WAVES, ())]:
        with ThreadPoolExecutor(len(wave)) as pool:
            for stage in wave:
                if staged := [it for it in chosen if SCENARIOS[it[1]].stage == stage]:
                    check = partial(run_stage, stage, size, staged, bridges)
                    pool.submit(OUTCOMES.attempt, f"servers of {stage}", size, check, is_quiet=True)
