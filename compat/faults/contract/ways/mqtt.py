"""The ways of MQTT 5, with Paho. Each client keeps its session, and repeats what is open at the next node."""

import itertools
import time
from typing import Any

from paho.mqtt import client as paho
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

from faults.contract import history, logins
from faults.contract.lane import ANSWER_SECONDS, POLL_SECONDS, Adapter, Lane, Message, Route

PORT = 1883
KEEP_ALIVE_SECONDS = 3


class Session:
    """One client, which moves from node to node."""

    def __init__(self, lane: Lane, role: str, route: Route) -> None:
        self.lane, self.route, self.host = lane, route, ""
        # The reason codes of the broker's answers, by packet id.
        self.answers: dict[int, Any] = {}
        self.is_present = False
        self.client = paho.Client(paho.CallbackAPIVersion.VERSION2, f"{lane.name}-{role}", protocol=paho.MQTTv5)
        self.client.connect_timeout = ANSWER_SECONDS
        self.client.on_connect = lambda _client, _data, flags, *_: setattr(self, "is_present", flags.session_present)
        self.client.on_publish = self.client.on_subscribe = self.client.on_unsubscribe = (
            lambda _client, _data, packet, reason, _: self.answers.update({packet: reason}))

    def connect(self) -> None:
        """Connects to the node of its route; raises OSError."""
        self.close()
        self.host, properties = self.route.host, Properties(PacketTypes.CONNECT)
        properties.SessionExpiryInterval = 24 * 3600
        self.client.username_pw_set(logins.own().user, logins.PASSWORD)
        # After an attempt that failed, Paho would repeat a PUBLISH that it has released. The standard makes that a new message.
        for message in self.client._out_messages.values():
            if message.state == paho.mqtt_ms_resend_pubrel:
                message.state = paho.mqtt_ms_wait_for_pubcomp
        self.client.connect(self.host, PORT, KEEP_ALIVE_SECONDS, clean_start=False, properties=properties)
        while not self.client.is_connected():
            self.turn(POLL_SECONDS)

    def close(self) -> None:
        """Ends the connection."""
        if self.client.is_connected():
            self.client.disconnect()
        self.host = ""

    def turn(self, seconds: float) -> None:
        """Reads and writes once; raises OSError."""
        if code := self.client.loop(seconds):
            raise ConnectionError(paho.error_string(code))

    def answer(self, packet: int) -> Any:
        """Waits for an answer on this connection; raises OSError."""
        while packet not in self.answers:
            self.turn(POLL_SECONDS)
        return self.answers.pop(packet)

    def keep(self, seconds: float) -> None:
        """Reads and writes once, on a new connection if the last one has ended."""
        host = self.route.host
        try:
            if self.host != host:
                self.connect()
            self.turn(seconds)
        except OSError as error:
            self.lane.note(history.ERROR, f"at {host}: {error!r}")
            self.route.fail(host)
            self.host = ""
            time.sleep(POLL_SECONDS)

    def publish(self, name: str, payload: bytes, qos: int, is_retained: bool, lifetime: int | None = None) -> int:
        """Returns the packet id."""
        properties = Properties(PacketTypes.PUBLISH)
        if lifetime:
            properties.MessageExpiryInterval = lifetime
        return int(self.client.publish(name, payload, qos, is_retained, properties).mid)

    def outcome(self, packet: int) -> Any:
        """Waits for the reason code of a publish, at whichever node it comes."""
        while packet not in self.answers:
            self.keep(POLL_SECONDS)
        return self.answers.pop(packet)


class AtLeastOnce(Adapter):
    """QoS 1, to a lasting session."""

    qos, share, is_retained = 1, "", False

    def __init__(self, lane: Lane) -> None:
        super().__init__(lane)
        self.writer, self.reader = Session(lane, "writer", self.outbox.route), Session(lane, "reader", self.inbox.route)
        self.reader.client.on_message = lambda _client, _data, message: self.receive(message)
        self.is_subscribed = False

    def name_of(self, message: Message) -> str:
        """The MQTT name of a message."""
        return f"{self.name}/key"

    def write(self, host: str) -> None:
        self.writer.keep(0)
        for message in self.outbox.messages(idle=self.writer.keep):
            reason = self.writer.outcome(self.writer.publish(self.name_of(message), message.sized(), self.qos, self.is_retained,
                                                             message.lifetime_seconds))
            if message.is_forbidden and (reason.is_failure or self.qos == 2):
                # Paho does not show the reason of a PUBREC.
                self.outbox.refused()
            elif not reason.is_failure:
                self.outbox.acknowledged()
            else:
                self.lane.note(history.ERROR, f"the answer is {reason}")

    def receive(self, message: Any) -> None:
        """Paho acknowledges the message when this returns."""
        self.inbox.got(message.payload)
        self.inbox.settled(message.payload)

    def read(self, host: str) -> None:
        try:
            self.reader.connect()
            self.is_subscribed &= self.reader.is_present
            if not self.is_subscribed:
                [reason] = self.reader.answer(self.reader.client.subscribe(f"{self.share}{self.name}/#", self.qos)[1])
                if reason.is_failure:
                    raise ConnectionError(f"SUBACK says {reason}")
                self.is_subscribed = True
            self.inbox.opened()
            while self.inbox.stays(host):
                self.reader.turn(POLL_SECONDS)
            # The broker counts a message of QoS 2 as delivered at its PUBREC, and Paho shows it only at its PUBREL.
            deadline = time.monotonic() + 1
            while self.reader.client._in_messages and time.monotonic() < deadline:
                self.reader.turn(POLL_SECONDS)
        finally:
            self.reader.close()


class ExactlyOnce(AtLeastOnce):
    """QoS 2 on both sides."""

    qos = 2


class Shared(AtLeastOnce):
    """The one member of a shared subscription."""

    share = "$share/workers/"


class Retained(AtLeastOnce):
    """Each message is retained under its own name. The reader subscribes again and again, and deletes what it finds."""

    is_retained = True

    def __init__(self, lane: Lane) -> None:
        super().__init__(lane)
        self.found: list[Any] = []
        self.rounds = itertools.count(1)

    def name_of(self, message: Message) -> str:
        return f"{self.name}/{message.number}"

    def receive(self, message: Any) -> None:
        self.found.append(message)

    def read(self, host: str) -> None:
        try:
            self.reader.connect()
            self.inbox.opened()
            while self.inbox.stays(host) and self.reader.host == host:
                found = self.look()
                for message in found:
                    self.inbox.got(message.payload)
                for message, packet in [(it, self.reader.publish(it.topic, b"", 1, True)) for it in found]:
                    if not self.reader.outcome(packet).is_failure:
                        self.inbox.settled(message.payload)
                self.reader.turn(POLL_SECONDS)
                while self.lane.is_idle and self.inbox.stays(host):
                    self.reader.turn(POLL_SECONDS)
        finally:
            self.reader.close()

    def look(self) -> list[Any]:
        """The messages that a new subscription finds, apart from those that the writer may still repeat."""
        unanswered, properties = self.outbox.open, Properties(PacketTypes.SUBSCRIBE)
        properties.SubscriptionIdentifier = number = next(self.rounds)
        self.found = []
        self.reader.answer(self.reader.client.subscribe(f"{self.name}/#", 0, properties=properties)[1])
        ends = time.monotonic() + POLL_SECONDS
        while (left := ends - time.monotonic()) > 0:
            self.reader.turn(left)
        self.reader.answer(self.reader.client.unsubscribe(f"{self.name}/#")[1])
        skipped = {self.name_of(it) for it in (unanswered, self.outbox.open) if it}
        # A subscription that a broken connection has left in the session may send them a second time.
        return list({it.topic: it for it in self.found if it.retain and it.topic not in skipped
                     and number in getattr(it.properties, "SubscriptionIdentifier", ())}.values())
