"""Installs nats-server and the `nats` tool from the Go module proxy, and starts the server as a peer on loopback."""

import os
import re
import shutil
import subprocess
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from harness import brokers, cache, install
from harness.lab import expect, until
from harness.ports import free_port

VERSION = "2.15.3"
TOOL_VERSION = "0.5.0"
BUILD_SECONDS_MAX = 1800
# By default, nats-server acknowledges a message before it syncs.
DEFAULT_JETSTREAM = 'jetstream { store_dir: "data" }'
SYNCED_JETSTREAM = 'jetstream { store_dir: "data", sync_interval: always }'


@dataclass
class NatsServer:
    """A running server. `ports` has the keys `nats` and `nats.websocket`."""

    ports: dict[str, int]
    pid: int


def _installed(name: str, pin: str) -> Path:
    """The program that `go install` makes of a package."""
    def build(directory: Path) -> None:
        environment = os.environ | {"GOBIN": str(directory), "GOTOOLCHAIN": "local", "GOFLAGS": "", "CGO_ENABLED": "0"}
        with cache.lock(cache.CACHE / "go-build.lock"):
            install.run(f"{name} from the Go proxy", [install.go(), "install", pin], cwd=directory, env=environment,
                        seconds=BUILD_SECONDS_MAX)

    return Path(cache.Tool(name, [pin], build).ready()) / name


def server() -> Path:
    """The program `nats-server`."""
    return _installed("nats-server", f"github.com/nats-io/nats-server/v2@v{VERSION}")


def tool() -> Path:
    """The program `nats`."""
    return _installed("nats", f"github.com/nats-io/natscli/nats@v{TOOL_VERSION}")


def start(work: Path, cleanup: ExitStack, settings: str = "") -> NatsServer:
    """Starts a server in the folder `work`, which it empties first. `settings` are further lines of its configuration."""
    program, ports = server(), {protocol: free_port() for protocol in ("nats", "nats.websocket")}
    shutil.rmtree(work, ignore_errors=True)
    work.mkdir(parents=True)
    (work / "nats.conf").write_text(f'listen: "127.0.0.1:{ports["nats"]}"\n'
                                    f'websocket {{ listen: "127.0.0.1:{ports["nats.websocket"]}", no_tls: true }}\n{settings}\n')
    log = cleanup.enter_context((work / "output").open("wb"))
    process = subprocess.Popen([program, "--config", "nats.conf"], cwd=work, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                               start_new_session=True)
    cleanup.callback(brokers.kill_group, process)

    def is_ready() -> bool:
        expect(f"the exit code of nats-server, whose log is in {work}", process.poll(), None)
        return all(map(brokers.listening, ports.values()))

    until("nats-server", is_ready)
    return NatsServer(ports, process.pid)


def start_jetstream(work: Path, cleanup: ExitStack, count: int, jetstream: str = SYNCED_JETSTREAM) -> list[NatsServer]:
    """Starts a cluster whose streams sync each write, unless `jetstream` has other settings."""
    addresses = [f"127.0.0.1:{free_port()}" for _ in range(count)]
    routes = ", ".join(f'"nats://{it}"' for it in addresses)
    folders = [work / f"nats-{number}" for number in range(count)]

    nodes = []
    for folder, address in zip(folders, addresses, strict=True):
        settings = [f"server_name: {folder.name}", jetstream,
                    f'cluster {{ name: peers, listen: "{address}", routes: [{routes}] }}']
        nodes.append(start(folder, cleanup, "\n".join(settings)))
    elected = re.compile("new metadata leader|Self is new JetStream cluster metadata leader")
    until("JetStream's leader", lambda: all(elected.search((it / "output").read_text()) for it in folders))
    return nodes
