"""Nodes with all listeners, and Paho's clients."""

import itertools
import ssl
import subprocess
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

from paho.mqtt import client as paho
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

from harness import lab
from harness.lab import PASSWORD, PATIENCE_SECONDS, SPREAD_SECONDS, expect, until

# A message that has not come after so long will not come.
QUIET_SECONDS = 1.5
# The commands of these checks that change users or ACLs.
POLICY_COMMANDS = {("user", "create"), ("acl", "allow"), ("mqtt", "import")}
V3, V5 = paho.MQTTv311, paho.MQTTv5


class Device:
    """One connection, which the broker may have refused. It never connects again by itself."""

    def __init__(self, port: int, name: str, user: str = "", password: str = PASSWORD, *, version: int = V3, will: str = "",
                 is_lasting: bool = False, tls: ssl.SSLContext | None = None) -> None:
        self.name, self.is_present, self.has_ended = name, False, False
        self.got: list[Any] = []
        # The reason codes by packet id. CONNACK has 0.
        self.answers: dict[int, Any] = {}
        self.client = paho.Client(paho.CallbackAPIVersion.VERSION2, name, None if version == V5 else not is_lasting, protocol=version,
                                  reconnect_on_failure=False)
        self.client.on_connect = self._note_connack
        self.client.on_disconnect = lambda *_: setattr(self, "has_ended", True)
        self.client.on_message = lambda _client, _data, message: self.got.append(message)
        self.client.on_publish = self.client.on_subscribe = self.client.on_unsubscribe = (
            lambda _client, _data, packet, reason, _: self.answers.update({packet: reason}))
        if user:
            self.client.username_pw_set(user, password)
        if will:
            self.client.will_set(will, "gone", 1)
        if tls:
            self.client.tls_set_context(tls)
        properties = Properties(PacketTypes.CONNECT)
        properties.SessionExpiryInterval = 3600 * is_lasting
        self.client.connect("127.0.0.1", port, 600, **({"clean_start": not is_lasting, "properties": properties} if version == V5 else {}))
        self.client.loop_start()
        until(f"an answer to {name}", lambda: 0 in self.answers or self.has_ended)
        self.is_in = 0 in self.answers and not self.answers.pop(0).is_failure

    def _note_connack(self, _client: Any, _data: Any, flags: Any, reason: Any, _properties: Any) -> None:
        self.is_present, self.answers[0] = flags.session_present, reason

    def answer(self, packet: int) -> Any:
        """The reason codes of an answer, or `None` if the connection has ended."""
        until(f"an answer to {self.name}", lambda: packet in self.answers or self.has_ended)
        return self.answers.pop(packet, None)

    def codes(self, *filters: str, qos: int = 1) -> list[int]:
        """Subscribes with one packet."""
        return [it.value for it in self.answer(self.client.subscribe([(it, qos) for it in filters])[1]) or ()]

    def subscribe(self, *filters: str, qos: int = 1) -> Device:
        """All have to be granted."""
        expect(f"the codes of {self.name} for {filters}", self.codes(*filters, qos=qos), [qos] * len(filters))
        return self

    def publish(self, name: str, text: str = "x", qos: int = 1, retain: bool = False) -> str:
        """Returns `acknowledged`, `refused` or `disconnected`."""
        reason = self.answer(self.client.publish(name, text, qos, retain).mid)
        return "disconnected" if reason is None else "refused" if reason.is_failure else "acknowledged"

    def send(self, name: str, text: str = "x", qos: int = 1, retain: bool = False) -> None:
        """The message has to be acknowledged."""
        expect(f"the message of {self.name} to {name}", self.publish(name, text, qos, retain), "acknowledged")

    def heard(self) -> list[str]:
        """Its messages as NAME=TEXT, sorted."""
        return sorted(f"{it.topic}={it.payload.decode()}" for it in list(self.got))

    def vanish(self) -> None:
        """Ends the connection without a word, so that its will is due."""
        if line := self.client.socket():
            line.shutdown(2)

    def leave(self) -> None:
        """A lasting session stays."""
        self.client.disconnect()
        self.client.loop_stop()


def settles(what: str, probe: Callable[[], object], wanted: object) -> None:
    """Waits for a value, which then has to stay."""
    with suppress(RuntimeError):
        until(what, lambda: probe() == wanted, PATIENCE_SECONDS / 2)
    time.sleep(QUIET_SECONDS)
    expect(what, probe(), wanted)


def differences(found: dict[str, Any], wanted: dict[str, Any]) -> None:
    """Fails with every entry that differs."""
    if wrong := [f"{name}: expected {it}, found {found.get(name)}" for name, it in wanted.items() if found.get(name) != it]:
        raise RuntimeError("\n    ".join(["", *wrong]))


class Lab(lab.Lab):
    """`cleanup` ends the clients and the other servers too."""

    def __init__(self, work: Path, size: int, cleanup: ExitStack) -> None:
        super().__init__(work, size, cleanup, ["amqp", "amqp.management", "mqtt", "nats", "rocketmq", "rocketmq.remoting", "stomp"])
        self.turns = itertools.cycle(self.ports["mqtt"])

    def start_with_logins(self) -> None:
        """Starts secured nodes that take MQTT's passwords without TLS."""
        for node in self.nodes:
            node.settings["allow.insecure.listeners"] = "true"
        self.start_secured()

    def run(self, *arguments: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Runs a command, and lets a change of users or ACLs reach the nodes that did not answer it."""
        done = super().run(*arguments, stdin=stdin)
        if len(self.nodes) > 1 and arguments[:2] in POLICY_COMMANDS:
            time.sleep(SPREAD_SECONDS)
        return done

    def admit(self, user: str, *rules: str) -> None:
        """Creates a user. Each rule is the options of `walser acl allow`."""
        self.walser("user", "create", user, "--password-stdin", stdin=PASSWORD)
        for rule in rules:
            self.walser("acl", "allow", user, *rule.split())

    def knock(self, name: str, user: str = "", password: str = PASSWORD, port: int = 0, **options: Any) -> Device:
        """A connection that may be refused, by default at the next node."""
        device = Device(port or next(self.turns), name, user, password, **options)
        self.cleanup.callback(device.leave)
        return device

    def device(self, name: str, user: str = "", password: str = PASSWORD, port: int = 0, **options: Any) -> Device:
        """A connection that has to be accepted."""
        device = self.knock(name, user, password, port, **options)
        expect(f"whether {name} gets in", device.is_in, True)
        return device

    def spawn(self, command: Sequence[str | Path], log: Path) -> subprocess.Popen[bytes]:
        """Starts another server."""
        with log.open("ab") as file:
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=file, stderr=file)
        self.cleanup.callback(process.wait)
        self.cleanup.callback(process.kill)
        return process
