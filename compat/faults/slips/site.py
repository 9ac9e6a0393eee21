"""Nodes with AMQP and MQTT, and their clients."""

import json
import os
import shlex
import ssl
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pika
from paho.mqtt.client import CallbackAPIVersion, Client

from harness import brokers
from harness.lab import PASSWORD, PATIENCE_SECONDS, Lab, expect, until


class Site(Lab):
    """One node or three."""

    def __init__(self, work: Path, size: int, cleanup: ExitStack) -> None:
        super().__init__(work, size, cleanup, ["amqp", "mqtt"])
        for node in self.nodes:
            node.settings |= {"mqtt.state.topic.num.partitions": "2"}

    def attempt(self, line: str, stdin: str = "", user: str = "admin") -> subprocess.CompletedProcess[str]:
        """Runs a command as a person types it."""
        login = self.login and self.login | {"WALSER_USER": user}
        command = [str(brokers.Broker.binary), *shlex.split(line), "-b", self.brokers.bootstrap]
        return subprocess.run(command, input=stdin, capture_output=True, text=True, check=False, env=os.environ | login,
                              timeout=PATIENCE_SECONDS)

    def do(self, line: str, stdin: str = "") -> str:
        """All that a command prints. It has to succeed."""
        done = self.attempt(line, stdin)
        expect(line, done.returncode and done.stderr, 0)
        if line.startswith(("acl", "user", "config")) and len(self.nodes) > 1:
            # The other nodes apply the change a moment later.
            time.sleep(0.5)
        return done.stdout + done.stderr

    def user(self, name: str, rights: str) -> None:
        """Creates a user with one `acl allow`."""
        self.do(f"user create {name} --password-stdin", PASSWORD)
        self.do(f"acl allow {name} {rights}")

    def restart(self) -> None:
        """Stops all nodes, and starts them with their present settings."""
        self.brokers.stop()
        for node in self.nodes:
            expect("errors in the log", node.complaints(), [])
            node.log.unlink()
            node.spawn()
        until("the nodes", self._are_ready)

    def channel(self, user: str = "admin") -> Any:
        """An AMQP channel with confirms."""
        tls = pika.SSLOptions(ssl.create_default_context(cafile=self.login["WALSER_CA"])) if self.login else None
        parameters = pika.ConnectionParameters("127.0.0.1", self.ports["amqp"][-1], ssl_options=tls, heartbeat=0,
                                               credentials=pika.PlainCredentials(user, PASSWORD))
        channel = pika.BlockingConnection(parameters).channel()
        channel.confirm_delivery()
        return channel

    def device(self, name: str, user: str = "admin", wanted: str = "") -> tuple[Any, list[bytes]]:
        """A client of MQTT 3.1.1 with a lasting session, and the payloads that it gets."""
        payloads: list[bytes] = []
        granted: list[bool] = []
        client = Client(CallbackAPIVersion.VERSION2, name, clean_session=False)
        client.on_message = lambda _client, _data, message: payloads.append(message.payload)
        client.on_subscribe = lambda *_: granted.append(True)
        if self.login:
            client.tls_set(self.login["WALSER_CA"])
            client.username_pw_set(user, PASSWORD)

        client.connect("127.0.0.1", self.ports["mqtt"][-1])
        client.loop_start()
        self.cleanup.callback(client.disconnect)
        until("CONNACK", client.is_connected)
        if wanted:
            client.subscribe(wanted, qos=1)
            until("SUBACK", lambda: granted)
        return client, payloads

    def call(self, method: str, route: str, body: Any = None, token: str = "") -> tuple[int, Any]:
        """The status and the answer of the HTTP API."""
        headers = {"content-type": "application/json"} | ({"authorization": f"Bearer {token}"} if token else {})
        data = None if body is None else json.dumps(body).encode()
        try:
            with urlopen(Request(f"http://{self.http[-1]}/api/v1/{route}", data, headers, method=method)) as answer:
                return answer.status, json.loads(answer.read() or "null")
        except HTTPError as error:
            return error.code, json.load(error)

    def depth(self, queue: str) -> tuple[int, int]:
        """The ready and the unacknowledged messages of a queue."""
        [row] = (it for it in self.walser("amqp", "queues") if it["name"] == queue)
        return row["ready"], row["unacknowledged"]


def says(text: str, *parts: str) -> None:
    """Fails unless a text has all parts."""
    expect(f"what is missing in {text!r}", [it for it in parts if it not in text], [])


def is_refused(action: Callable[[], object]) -> bool:
    """Whether an action of AMQP ends with ACCESS_REFUSED."""
    try:
        action()
    except pika.exceptions.ChannelClosedByBroker as error:
        return bool(error.reply_code == 403)
    return False
