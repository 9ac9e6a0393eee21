"""Measures a fleet of persistent MQTT sessions, each with its own login and MQTT topic, on Walser and on Mosquitto.

The devices subscribe and leave, are sent messages, and return in waves. On three nodes they do so again after a node is killed.
A run of all servers on an idle machine writes the figures of docs/benchmarks/fleet.md. It needs micromamba.
"""

import argparse
import os
import pwd
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

sys.path.append(str(Path(__file__).resolve().parents[2] / "compat"))

from clients.mqtt.lab import MOSQUITTO_PIN, mosquitto
from harness import brokers, environments, install, publishing
from harness.lab import Lab, expect, table, until

environments.activate(install.python_tool("growth", Path(__file__).with_name("growth") / "requirements.txt"))

from growth import devices, logins, report
from growth.devices import Fleet, Login
from growth.node import clean_up_on_sigterm, cpu_seconds

WORK = install.RUNS / "fleet"
PUBLISHER = "backend"
# Walser stores the progress of a session up to a second after its client has left. That work belongs to the step.
SETTLE_SECONDS = 2
# Mosquitto's socket holds 100 connections that it has not accepted yet. A further one would wait for a second.
MOSQUITTO_WAVE = 100
HEAD = ["server", "step", "seconds", "CPU per device in µs", "memory per device in bytes", "repeated connects", "duplicates"]


class Server(NamedTuple):
    """`pids` and `ports` have an entry for each node that runs."""

    pids: list[int]
    ports: list[int]
    login_of: Callable[[str], Login]
    # The memory of each process before it knew any device, by its id.
    idle_bytes: dict[int, int]
    # Kills the node that leads the messages' partition, and removes its entries.
    kill_node: Callable[[], None] | None = None
    wave: int = devices.WAVE


def start_walser(nodes: int, cleanup: ExitStack) -> Server:
    """With logins, without TLS for MQTT, and otherwise with its defaults."""
    lab, issuer = Lab(WORK / "walser", nodes, cleanup, ["mqtt"]), logins.Issuer()
    settings = issuer.settings(lab.work / "keys.json") | {"allow.insecure.listeners": "true", "super.users": "User:admin"}
    for node in lab.nodes:
        node.settings |= settings
        del node.settings["log.retention.check.interval.ms"]
    lab.start_secured()
    lab.walser("acl", "allow", "*", "--read", "--mqtt", "device/%u/#")
    lab.walser("acl", "allow", PUBLISHER, "--write", "--mqtt", "device/#")
    until("all voters", lambda: len(lab.walser("cluster", "status")["voters"]) == nodes)
    cleanup.callback(lambda: expect("errors in the logs", lab.brokers.complaints(), []))
    pids, ports = [node.process.pid for node in lab.nodes], list(lab.ports["mqtt"])

    # The first session and the first message create the topics.
    first = Fleet(1, ports, issuer.login_of)
    first.register()
    first.send(range(-1, 0), PUBLISHER)
    first.collect(range(-1, 0))

    def kill_leader() -> None:
        leader = lab.walser("topic", "describe", "mqtt")[0]["partitions"][0]["leader"]
        address = next(it["address"] for it in lab.walser("cluster", "status")["nodes"] if it["node"] == leader)
        index = [node.bootstrap for node in lab.nodes].index(address)
        lab.nodes[index].kill()
        del pids[index], ports[index]

    idle_bytes = {pid: publishing.anonymous_bytes(pid) for pid in pids}
    return Server(pids, ports, issuer.login_of, idle_bytes, kill_leader if nodes > 1 else None)


def start_mosquitto(size: int, cleanup: ExitStack) -> Server:
    """Without a disk. Its memory for the passwords counts, as the cost of a login for each device."""
    work, port, hashed = WORK / "mosquitto", brokers.free_port(), logins.mosquitto_hash()
    work.mkdir(parents=True, exist_ok=True)
    (work / "acls").write_text(f"pattern read device/%u/#\nuser {PUBLISHER}\ntopic write device/#\n", encoding="utf-8")
    (work / "mosquitto.conf").write_text(
        f"user {pwd.getpwuid(os.getuid()).pw_name}\npassword_file {work / 'passwords'}\nacl_file {work / 'acls'}\nset_tcp_nodelay true\n"
        f"max_queued_messages 0\nmax_inflight_messages 256\nconnection_messages false\nlistener {port} 127.0.0.1\n", encoding="utf-8")
    program = next(it for it in (mosquitto() / "sbin" / "mosquitto", mosquitto() / "bin" / "mosquitto") if it.exists())

    def start(users: int, owner: ExitStack) -> int:
        with open(work / "passwords", "w", encoding="utf-8") as passwords:
            passwords.writelines(f"{user}:{hashed}\n" for user in (PUBLISHER, *map(devices.name_of, range(users))))
        process = subprocess.Popen([program, "-c", work / "mosquitto.conf"], stderr=owner.enter_context((work / "log").open("wb")))
        owner.callback(process.wait)
        owner.callback(process.kill)
        until("Mosquitto", lambda: brokers.listening(port), devices.PATIENCE_SECONDS)
        return process.pid

    with ExitStack() as without_devices:
        idle_bytes = publishing.anonymous_bytes(start(0, without_devices))
    pid = start(size, cleanup)
    return Server([pid], [port], lambda user: Login(user, logins.PASSWORD), {pid: idle_bytes}, wave=MOSQUITTO_WAVE)


SERVERS: dict[str, Callable[[int, ExitStack], Server]] = {
    "Walser": lambda _, cleanup: start_walser(1, cleanup),
    "Mosquitto": start_mosquitto,
    "Walser, three nodes": lambda _, cleanup: start_walser(3, cleanup),
}


def measure(name: str, size: int, messages: int) -> list[list[str]]:
    """A row for each step. CPU time and memory are those of all nodes that run."""
    with ExitStack() as cleanup:
        server = SERVERS[name](size, cleanup)
        fleet, rows = Fleet(size, server.ports, server.login_of), []

        def step(title: str, work: Callable[[], None]) -> None:
            fleet.ports, fleet.wave, fleet.duplicates = server.ports, server.wave, 0
            fleet.retries.clear()
            began, cpu = time.monotonic(), sum(map(cpu_seconds, server.pids))
            work()
            seconds = time.monotonic() - began
            time.sleep(SETTLE_SECONDS)
            cpu = sum(map(cpu_seconds, server.pids)) - cpu
            memory = sum(publishing.anonymous_bytes(pid) - server.idle_bytes[pid] for pid in server.pids)
            rows.append([name, title, f"{seconds:,.1f}", f"{cpu * 1e6 / size:,.0f}", f"{memory / size:,.0f}", f"{fleet.retries.total():,}",
                         f"{fleet.duplicates:,}"])
            print(dict(zip(HEAD, rows[-1], strict=True)), *fleet.retries.most_common(3), flush=True)

        step("subscribe and leave", fleet.register)
        step("messages are sent", lambda: fleet.send(range(messages), PUBLISHER))
        step("return and receive", lambda: fleet.collect(range(messages)))
        if server.kill_node:
            fleet.send(range(messages, 2 * messages), PUBLISHER)
            server.kill_node()
            step("return after a failover", lambda: fleet.collect(range(messages, 2 * messages)))
    shutil.rmtree(WORK)
    return rows


def main() -> None:
    """Fails if a device misses a message, gets one of another device, or loses its session."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser to measure")
    parser.add_argument("--devices", type=int, default=1_000_000, help="the size of the fleet (default %(default)s)")
    parser.add_argument("--messages", type=int, default=3, help="for each device and each return (default %(default)s)")
    parser.add_argument("--server", nargs="+", choices=SERVERS, default=list(SERVERS), help="only print the figures of these")
    options = parser.parse_args()
    brokers.Broker.binary = options.binary.resolve()
    clean_up_on_sigterm()

    # One run is the mean of many waves, so it needs no repeats.
    obstacles = ["it leaves a server out"] if set(options.server) != set(SERVERS) else publishing.obstacles(
        brokers.Broker.binary, publishing.REPEATS, is_warm=True)
    if obstacles:
        print(f"This run will not be published: {'; '.join(obstacles)}.", flush=True)
    rows = [row for name in options.server for row in measure(name, options.devices, options.messages)]

    figures = f"{options.devices:,} devices get {options.messages} messages each.\n\n{table([HEAD, *rows])}"
    print(figures)
    if not obstacles:
        peer = f"Mosquitto {MOSQUITTO_PIN.partition('=')[2]}"
        report.save("fleet", figures, [HEAD, *rows], publishing.circumstances(peer))


if __name__ == "__main__":
    main()
