"""Brokers with MQTT ports, and the scene of one check on them."""

import itertools
import subprocess
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from clients.mqtt.packets import CONNACK, Client, Properties, expect
from harness import brokers, lab
from harness.lab import from_conda, until

__all__ = ["HERE", "MOSQUITTO_PIN", "Lab", "Scene", "from_conda", "mosquitto", "start_mosquitto", "until"]

HERE = Path(__file__).resolve().parent
MOSQUITTO_PIN = "mosquitto=2.0.20"


def mosquitto() -> Path:
    """The folder with Mosquitto's programs."""
    return from_conda(MOSQUITTO_PIN)


class Lab(lab.Lab):
    """Nodes whose `ports` are those for MQTT."""

    ports: Any

    def __init__(self, work: Path, size: int, cleanup: ExitStack) -> None:
        super().__init__(work, size, cleanup, ["mqtt"])
        self.ports = self.ports["mqtt"]


def start_mosquitto(work: Path, cleanup: ExitStack) -> tuple[int, int]:
    """Starts the peer. Returns its port and its process."""
    port = brokers.free_port()
    work.mkdir(parents=True, exist_ok=True)
    (work / "mosquitto.conf").write_text(f"allow_anonymous true\nset_tcp_nodelay true\nmax_queued_messages 0\nmax_inflight_messages 256\n"
                                         f"listener {port} 127.0.0.1\n")
    program = next(it for it in (mosquitto() / "sbin" / "mosquitto", mosquitto() / "bin" / "mosquitto") if it.exists())
    process = subprocess.Popen([program, "-c", work / "mosquitto.conf"], stderr=cleanup.enter_context((work / "log").open("wb")))
    cleanup.callback(process.wait)
    cleanup.callback(process.kill)
    until("Mosquitto", lambda: brokers.listening(port))
    return port, process.pid


class Scene:
    """The names and the connections of one check. Its connections go to the nodes in turn."""

    def __init__(self, title: str, ports: list[int], version: int, cleanup: ExitStack) -> None:
        self.title, self.version, self.cleanup = f"{title}-{version}", version, cleanup
        self.ports, self.count = itertools.cycle(ports), itertools.count()
        # A name that no other check uses.
        self.name = f"{self.title}/n"

    def dial(self, version: int | None = None, port: int | None = None) -> Client:
        """A connection that has sent nothing."""
        client = Client(port or next(self.ports), version or self.version)
        self.cleanup.callback(client.close)
        return client

    def connect(self, client: str = "", *, version: int | None = None, port: int | None = None, **options: Any) -> Client:
        """A connection that the server has accepted."""
        connection = self.dial(version, port)
        connection.send(connection.hello(f"{self.title}-{client or next(self.count)}", **options))
        connection.connack = connection.wait(CONNACK)
        expect("the first packet and its reason", (connection.skipped, connection.connack.reason), ([], 0))
        return connection

    def lasting(self, client: str = "lasting", expiry: int = 300, properties: Properties | None = None, **options: Any) -> Client:
        """A connection whose session outlives it."""
        return self.connect(client, is_clean=False, properties=[("expiry", expiry), *(properties or [])], **options)

    def subscriber(self, *filters: str, options: int = 1) -> Client:
        """A connection that has subscribed, by default to the scene's name."""
        client = self.connect()
        client.subscribe(*(filters or [self.name]), options=options)
        return client

    def publish(self, *payloads: bytes, name: str = "", qos: int = 1, **options: Any) -> None:
        """Publishes from a new connection, and waits until the server has all of it."""
        client = self.connect()
        for payload in payloads:
            expect("whether the message is refused", client.publish(name or self.name, payload, qos, **options) >= 0x80, False)
        client.disconnect()
