"""Publishers and subscribers that outlast faults, and the verdict on what they have seen.

`devices.py HOST:PORT...` runs them slowly until its input ends. It prints `ready`, and then a summary and its complaints.
"""

import itertools
import random
import sys
import threading
import time
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))

from clients.mqtt.packets import CLOSED, CONNACK, PATIENCE_SECONDS, PUBACK, PUBCOMP, PUBLISH, PUBREC, PUBREL, Client, Packet, frame
from harness.history import lost

Address = tuple[str, int]
WINDOW = 10
SILENCE_SECONDS_MAX = 6
# No packet has come.
IDLE = -1


class Device(threading.Thread):
    """A client that keeps its side of a session, and connects to any node that takes it."""

    # How long it waits for a packet before it does something else.
    pause = 0.02

    def __init__(self, addresses: list[Address], client: str, qos: int) -> None:
        super().__init__(daemon=True)
        self.addresses, self.client, self.qos = addresses, client, qos
        self.is_stopped, self.has_had_session, self.connections = False, False, 0
        self.faults: list[str] = []
        self.start()

    def run(self) -> None:
        while not self.is_stopped:
            host, port = random.choice(self.addresses)
            with suppress(OSError, RuntimeError), closing(Client(port, host=host, patience=SILENCE_SECONDS_MAX)) as connection:
                connection.send(connection.hello(self.client, is_clean=False, properties=[("expiry", 3600)]))
                has_session = connection.wait(CONNACK).has_session
                if self.has_had_session and not has_session:
                    self.faults.append(f"{self.client} has lost its session")
                self.connections += 1
                self.begin(connection)
                self.has_had_session = True
                self.serve(connection)
            time.sleep(0.05)

    def serve(self, connection: Client) -> None:
        """Returns when the connection is closed, or has been silent for too long."""
        heard = time.monotonic()
        while not self.is_stopped and time.monotonic() < heard + SILENCE_SECONDS_MAX:
            packet = connection.skipped.pop(0) if connection.skipped else connection.read(self.pause) or Packet(IDLE)
            if packet.kind == CLOSED:
                return
            if packet.kind != IDLE:
                heard = time.monotonic()
            elif time.monotonic() > heard + 1:
                connection.send(frame(0xC0))
            self.step(connection, packet)

    def begin(self, connection: Client) -> None:
        """Runs after each CONNACK."""

    def step(self, connection: Client, packet: Packet) -> None:
        """Runs after each packet, and every few milliseconds."""


class Publisher(Device):
    """Publishes the numbers from 0 on."""

    def __init__(self, addresses: list[Address], client: str, qos: int) -> None:
        self.count, self.is_paused = 0, False
        # By packet id: the number, or `None` after its PUBREC.
        self.open: dict[int, int | None] = {}
        super().__init__(addresses, client, qos)

    def send(self, connection: Client, packet_id: int, flags: int = 0) -> None:
        """Sends the next packet of a message."""
        if (number := self.open[packet_id]) is None:
            connection.ack(PUBREL, packet_id)
        else:
            connection.send(connection.message(f"crash/{self.client}", b"%d" % number, self.qos, number=packet_id, flags=flags))

    def begin(self, connection: Client) -> None:
        for packet_id in list(self.open):
            self.send(connection, packet_id, flags=8)

    def step(self, connection: Client, packet: Packet) -> None:
        if packet.kind in (PUBACK, PUBREC) and packet.reason >= 0x80:
            self.faults.append(f"{self.client} is refused: {packet}")
        if packet.kind == PUBREC:
            self.open[packet.id] = None
            self.send(connection, packet.id)
        elif packet.kind in (PUBACK, PUBCOMP):
            self.open.pop(packet.id, None)
        # It uses the lowest free id, so that ids come again at once.
        while len(self.open) < WINDOW and not self.is_paused and packet.kind == IDLE:
            packet_id = next(it for it in itertools.count(1) if it not in self.open)
            self.open[packet_id], self.count = self.count, self.count + 1
            self.send(connection, packet_id)


class Subscriber(Device):
    """Notes each message as an application would see it."""

    def __init__(self, addresses: list[Address], client: str, qos: int, wanted: str) -> None:
        self.wanted = wanted
        self.got: list[tuple[str, int]] = []
        self.held: set[int] = set()
        super().__init__(addresses, client, qos)

    def begin(self, connection: Client) -> None:
        if not self.has_had_session:
            connection.subscribe(self.wanted, options=self.qos)

    def step(self, connection: Client, packet: Packet) -> None:
        if packet.kind == PUBLISH:
            if packet.qos < 2 or packet.id not in self.held:
                self.got.append((packet.name.removeprefix("crash/"), int(packet.payload)))
            if packet.qos == 2:
                self.held.add(packet.id)
            connection.ack(PUBACK if packet.qos == 1 else PUBREC, packet.id)
        elif packet.kind == PUBREL:
            self.held.discard(packet.id)
            connection.ack(PUBCOMP, packet.id)


def wait(is_done: Callable[[], bool]) -> bool:
    """Returns whether it has happened in time."""
    end = time.monotonic() + PATIENCE_SECONDS
    while not is_done() and time.monotonic() < end:
        time.sleep(0.05)
    return is_done()


class Fleet:
    """Three publishers, a subscriber for QoS 1 and one for QoS 2, and a share with two members."""

    def __init__(self, addresses: list[Address]) -> None:
        self.groups = [[Subscriber(addresses, f"reader{qos}", qos, "crash/#")] for qos in (1, 2)]
        self.groups.append([Subscriber(addresses, f"member{it}", 1, "$share/g/crash/#") for it in range(2)])
        self.subscribers = [it for group in self.groups for it in group]
        if not wait(lambda: all(it.has_had_session for it in self.subscribers)):
            raise RuntimeError("the subscribers have no sessions")
        self.publishers = [Publisher(addresses, f"writer{number}", qos) for number, qos in enumerate((1, 2, 2))]

    def progress(self) -> None:
        """Waits until every publisher has had more messages acknowledged."""
        goals = [it.count + 5 * WINDOW for it in self.publishers]
        if not wait(lambda: all(it.count > goal for it, goal in zip(self.publishers, goals, strict=True))):
            raise RuntimeError("a publisher makes no progress")

    def missing(self) -> list[str]:
        """What the subscribers have not got."""
        sent = {(it.client, number) for it in self.publishers for number in range(it.count)}
        lacks = [(group[0].client, lost(sorted(sent), [got for it in group for got in it.got])) for group in self.groups]
        return [f"{client} lacks {len(some)} messages, such as {some[0]}" for client, some in lacks if some]

    def finish(self) -> list[str]:
        """Lets the last messages arrive, and returns what is wrong."""
        for publisher in self.publishers:
            publisher.is_paused = True
        complaints = [] if wait(lambda: not any(it.open for it in self.publishers)) else ["messages stay unacknowledged"]
        wait(lambda: not self.missing())
        self.stop()
        complaints += self.missing() + [fault for it in (*self.publishers, *self.subscribers) for fault in it.faults]
        for publisher in self.publishers[1:]:
            numbers = [number for client, number in self.subscribers[1].got if client == publisher.client]
            wrong = [f"with QoS 2, {publisher.client}'s {it} came in place {at}" for at, it in enumerate(numbers) if at != it]
            complaints += wrong[:1]
        return complaints

    def stop(self) -> None:
        """Ends all connections."""
        for device in (*self.publishers, *self.subscribers):
            device.is_stopped = True


def main() -> None:
    """For the chaos test, whose disks are small."""
    Publisher.pause = 0.3
    fleet = Fleet([(host, int(port)) for host, _, port in (it.partition(":") for it in sys.argv[1:])])
    print("ready", flush=True)
    sys.stdin.read()
    complaints = fleet.finish()
    connections = sum(it.connections for it in (*fleet.publishers, *fleet.subscribers))
    print(f"MQTT: {sum(it.count for it in fleet.publishers)} messages over {connections} connections", *complaints, sep="\n")


if __name__ == "__main__":
    main()
