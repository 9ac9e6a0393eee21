"""One node that serves every protocol on free ports."""

import re
import socket
import subprocess
import time
from pathlib import Path
from typing import Any

from faults.bounds import crowd
from faults.contract import api
from harness import brokers, install

HOST = "127.0.0.1"
ANSWER_SECONDS = 20


class AllProtocolsNode(brokers.Broker):
    """It runs until `kill`."""

    def __init__(self, name: str, settings: dict[str, object], second_listener: str = "") -> None:
        super().__init__(install.RUNS / "bounds" / name, {"queued.max.request.bytes": crowd.BUDGET_BYTES, "mqtt.rules": crowd.RULE,
                                                          "socket.request.max.bytes": 20 << 20, **settings})
        self.ports = {it: brokers.free_port() for it in crowd.PORTS if it != "kafka"}
        self.settings |= {f"{it.replace('remoting', 'rocketmq.remoting')}.listeners": f"{HOST}:{port}" for it, port in self.ports.items()}
        self.ports["kafka"], self.second_listener = self.port, second_listener
        self.start()
        while "is ready" not in self.logged() and self.ended() is None:
            time.sleep(0.05)
        crowd.provide(self.web, self.walser)

    def web(self, request: str, body: Any = None) -> Any:
        """The answer of its HTTP API; raises OSError."""
        return api.ask(f"{HOST}:{self.ports['http']}", request, body).sure()

    def walser(self, *words: str) -> str:
        """What a command prints."""
        return subprocess.run([str(self.binary), *words, "-b", self.bootstrap], capture_output=True, check=True).stdout.decode()

    def logged(self) -> str:
        """Its log."""
        return str(self.log.read_bytes().decode())

    def connect(self, protocol: str) -> socket.socket:
        """A new connection."""
        return socket.create_connection((HOST, self.ports[protocol]), ANSWER_SECONDS)

    def refusals(self) -> int:
        """How often clients have met a limit."""
        return sum(map(int, re.findall(r"^walser_limit_refusals_total\S* (\d+)", self.web("GET /metrics"), re.MULTILINE)))

    def memory_bytes(self, what: str = "RssAnon") -> int:
        """A figure of its process."""
        assert self.process
        return int(re.findall(what + r":\s+(\d+)", Path(f"/proc/{self.process.pid}/status").read_text(encoding="utf-8"))[0]) << 10


def until(client: socket.socket, *wanted: bytes) -> bytes:
    """Reads until one of these has come, or the connection ends."""
    got = b""
    try:
        while not any(it in got for it in wanted) and (more := client.recv(1 << 16)):
            got += more
    except OSError:
        pass
    return got
