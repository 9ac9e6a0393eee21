"""Nodes with all listeners, and clients at the last of them."""

import json
import socket
import ssl
import subprocess
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import confluent_kafka as kafka
import pika
from paho.mqtt import client as paho

from harness import brokers, lab
from harness.lab import PASSWORD, PATIENCE_SECONDS, expect, until


class Device:
    """An MQTT client with a lasting session. It acknowledges nothing by itself."""

    def __init__(self, port: int, name: str, will: str = "") -> None:
        self.got: list[Any] = []
        self.granted: list[int] = []
        self.client = paho.Client(paho.CallbackAPIVersion.VERSION2, name, clean_session=False, manual_ack=True,
                                  reconnect_on_failure=False)
        self.client.on_message = lambda _client, _data, message: self.got.append(message)
        self.client.on_subscribe = lambda _client, _data, packet, *_: self.granted.append(packet)
        if will:
            self.client.will_set(will, "gone", 1)
        self.client.connect("127.0.0.1", port)
        self.client.loop_start()
        until(f"the connection of {name}", self.client.is_connected)

    def subscribe(self, text: str, qos: int = 1) -> Device:
        """Waits for the answer."""
        packet = self.client.subscribe(text, qos)[1]
        until(f"the subscription to {text}", lambda: packet in self.granted)
        return self

    def leave(self) -> None:
        """Its session stays."""
        self.client.disconnect()
        self.client.loop_stop()


class Lab(lab.Lab):
    """`cleanup` ends the clients too."""

    def __init__(self, work: Path, size: int, cleanup: ExitStack) -> None:
        super().__init__(work, size, cleanup, ["amqp", "mqtt", "nats", "stomp"])
        self.kafka = {"bootstrap.servers": self.brokers.bootstrap, "log_level": 0}

    def channel(self, name: str = "shop", user: str = "", ca: str = "") -> Any:
        """An AMQP channel with confirms."""
        options: dict[str, Any] = {"client_properties": {"connection_name": name}, "heartbeat": 0}
        if user:
            options |= {"credentials": pika.PlainCredentials(user, PASSWORD),
                        "ssl_options": pika.SSLOptions(ssl.create_default_context(cafile=ca), "127.0.0.1")}
        connection = pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", self.ports["amqp"][-1], **options))
        self.cleanup.enter_context(suppress(pika.exceptions.AMQPError))
        self.cleanup.callback(connection.close)
        channel = connection.channel()
        channel.confirm_delivery()
        return channel

    def device(self, name: str, will: str = "") -> Device:
        """An MQTT client."""
        device = Device(self.ports["mqtt"][-1], name, will)
        self.cleanup.callback(device.leave)
        return device

    def consumer(self, group: str, topic: str) -> Any:
        """A member of a Kafka group, which commits nothing by itself."""
        consumer = kafka.Consumer(self.kafka | {"group.id": group, "client.id": group, "auto.offset.reset": "earliest",
                                                "enable.auto.commit": False})
        consumer.subscribe([topic])
        return consumer

    def talk(self, protocol: str, words: bytes, answer: bytes) -> socket.socket:
        """A connection of a text protocol, once it has got an answer."""
        line = self.cleanup.enter_context(socket.create_connection(("127.0.0.1", self.ports[protocol][-1]), PATIENCE_SECONDS))
        line.sendall(words)
        heard = b""
        while answer not in heard:
            heard += (more := line.recv(4096))
            expect(f"the end of {protocol} after {heard!r}", not more, False)
        return line

    def subscribe(self, *arguments: str, stdout: Any = subprocess.PIPE) -> subprocess.Popen[str]:
        """A command that has subscribed."""
        line = [str(brokers.Broker.binary), *arguments, f"--bootstrap-server={self.brokers.bootstrap}"]
        command = subprocess.Popen(line, stdout=stdout, stderr=subprocess.PIPE, text=True)
        self.cleanup.callback(command.kill)
        expect(f"walser {' '.join(arguments)}", command.stderr and command.stderr.readline(), "subscribed\n")
        return command

    def rows(self, *arguments: str) -> list[Any]:
        """The rows of a view. No node may be missing."""
        view = self.walser(*arguments, "--log-level=error")
        expect(f"missing nodes in {arguments}", view["missing_nodes"], [])
        return list(view["items"])

    def get(self, path: str) -> Any:
        """An answer of the HTTP API."""
        with urlopen(f"http://{self.http[0]}/api/v1/{path}") as answer:
            return json.load(answer)

    def settles(self, what: str, probe: Any, wanted: object) -> None:
        """Waits for a value, and names the last one if it does not come."""
        with suppress(RuntimeError):
            until(what, lambda: probe() == wanted, PATIENCE_SECONDS / 2)
            return
        expect(what, probe(), wanted)
