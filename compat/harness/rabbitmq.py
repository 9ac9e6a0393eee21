"""Starts RabbitMQ from conda-forge as a peer, with all its ports on loopback.

At its start, RabbitMQ probes its distribution port on all addresses. So a program calls `isolate` before `start`.
"""

import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

from harness import brokers, install
from harness.lab import expect, from_conda, until

PIN = "rabbitmq-server=4.2.5"
VERSION = PIN.partition("=")[2]
# The plugin and the settings of each protocol.
PROTOCOLS = {
    "amqp": ("", "listeners.tcp.1 = 127.0.0.1:{port}"),
    "stomp": ("rabbitmq_stomp", "stomp.listeners.tcp.1 = 127.0.0.1:{port}"),
    "web-stomp": ("rabbitmq_web_stomp", "web_stomp.tcp.ip = 127.0.0.1\nweb_stomp.tcp.port = {port}"),
    "mqtt": ("rabbitmq_mqtt", "mqtt.listeners.tcp.1 = 127.0.0.1:{port}"),
    "management": ("rabbitmq_management,rabbitmq_consistent_hash_exchange", "management.tcp.ip = 127.0.0.1\nmanagement.tcp.port = {port}"),
}
ISOLATED = "COMPAT_ISOLATED"
START_SECONDS_MAX = 180


@dataclass
class RabbitMq:
    """A running node. Its user is `guest` with the password `guest`. Web-STOMP has the path `/ws`."""

    ports: dict[str, int]
    pid: int


@dataclass
class Member:
    """How a node joins others. Only the first starts the port mapper."""

    name: str = "peer@localhost"
    is_first: bool = True
    environment: dict[str, str] = field(default_factory=dict)


def isolate(prepare: Callable[[], object] = lambda: None) -> None:
    """Restarts this program in a network that has only loopback. `prepare` installs what it needs there."""
    if ISOLATED not in os.environ:
        prepare()
        from_conda(PIN)
        install.need("ip", "iproute2")
        user = ["--map-root-user"] if os.geteuid() else []
        sys.stdout.flush()
        os.execvpe("unshare", ["unshare", "--net", *user, sys.executable, *sys.argv], os.environ | {ISOLATED: "1"})
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)


def start(work: Path, cleanup: ExitStack, protocols: Sequence[str] = ("amqp",), settings: str = "",
          member: Member | None = None) -> RabbitMq:
    """Starts an empty node. `settings` are further lines of rabbitmq.conf."""
    expect("whether rabbitmq.isolate has run", ISOLATED in os.environ, True)
    member = member or Member()
    home, ports = from_conda(PIN), {protocol: brokers.free_port() for protocol in protocols}
    shutil.rmtree(work, ignore_errors=True)
    work.mkdir(parents=True, exist_ok=True)
    lines = [PROTOCOLS[protocol][1].format(port=port) for protocol, port in ports.items()]
    lines += ["listeners.tcp = none"] * ("amqp" not in ports)
    lines += ["stomp.listeners.tcp = none"] * ("web-stomp" in ports and "stomp" not in ports)
    (work / "rabbitmq.conf").write_text("\n".join([*lines, "log.console.level = warning", settings, ""]))
    (work / "plugins").write_text(f"[{','.join(PROTOCOLS[it][0] for it in ports if it != 'amqp')}].\n")
    variables = {"CONFIG_FILE": work / "rabbitmq.conf", "ENABLED_PLUGINS_FILE": work / "plugins", "MNESIA_BASE": work / "data",
                 "LOG_BASE": work, "NODENAME": member.name, "DIST_PORT": brokers.free_port(), "PID_FILE": work / "pid",
                 "SERVER_ADDITIONAL_ERL_ARGS": "-kernel inet_dist_use_interface {127,0,0,1}"}
    environment = os.environ | {f"RABBITMQ_{name}": str(value) for name, value in variables.items()}
    environment |= {"HOME": str(work), "PATH": f"{home}/bin:{os.environ['PATH']}", "ERL_EPMD_ADDRESS": "127.0.0.1",
                    "ERL_EPMD_PORT": str(brokers.free_port())} | member.environment
    log = cleanup.enter_context((work / "output").open("wb"))
    for program in ("epmd", "rabbitmq-server") if member.is_first else ("rabbitmq-server",):
        process = subprocess.Popen([home / "bin" / program], env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                                   start_new_session=True)
        cleanup.callback(brokers.kill_group, process)

    def is_ready() -> bool:
        expect(f"the exit code of RabbitMQ, whose log is in {work}", process.poll(), None)
        return all(map(brokers.listening, ports.values()))

    until("RabbitMQ", is_ready, START_SECONDS_MAX)
    return RabbitMq(ports, int((work / "pid").read_text()))


def start_cluster(work: Path, cleanup: ExitStack, environments: Sequence[dict[str, str]]) -> list[RabbitMq]:
    """Starts a node for each set of environment variables."""
    names = [f"peer{number}@localhost" for number in range(len(environments))]
    # The home directory has the cookie.
    shared = {"HOME": str(work / names[0]), "ERL_EPMD_PORT": str(brokers.free_port())}

    nodes: list[RabbitMq] = []
    for name, environment in zip(names, environments, strict=True):
        known = (f"cluster_formation.classic_config.nodes.{at} = {it}" for at, it in enumerate(names[:len(nodes) + 1], 1))
        member = Member(name, not nodes, shared | environment)
        nodes.append(start(work / name, cleanup, settings="\n".join(known), member=member))
    return nodes
