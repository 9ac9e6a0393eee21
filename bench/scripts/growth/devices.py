"""Many MQTT 3.1.1 devices, at little cost to the load: a wave of them writes first and reads afterwards, on blocking sockets.

The benchmark of growth and the fleet share it. Each device has the topic `device/NAME/command`.
"""

import itertools
import socket
import struct
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, suppress
from typing import NamedTuple

from faults.bounds.frames import mqtt, sized

CONNACK, PUBLISH, PUBACK, SUBACK = 2, 3, 4, 9
DISCONNECT = b"\xe0\0"
QOS_1, RETAINED = 0x32, 0x33
PAYLOAD_BYTES = 100
# So many devices are connected at once, and so many messages of a publisher are in flight.
WAVE, WINDOW = 250, 1000
# A failover has to end within this time.
PATIENCE_SECONDS = 300
RETRY_PAUSE_SECONDS = 0.5


class Login(NamedTuple):
    """A user name and a password."""

    user: str
    password: str


class Packet(NamedTuple):
    """`kind` is the upper half of the first byte."""

    kind: int
    body: bytes


def name_of(device: int) -> str:
    """Its client id and its user."""
    return f"d{device:07}"


def topic_of(device: int) -> str:
    """The MQTT topic of its messages."""
    return f"device/{name_of(device)}/command"


def connect(client: str, login: Login | None = None) -> bytes:
    """A CONNECT with a persistent session and without a keep-alive. An empty client id gets a clean session."""
    flags = (0 if client else 2) | (0xc0 if login else 0)
    return mqtt(0x10, b"\0\4MQTT\4" + bytes([flags, 0, 0]) + b"".join(sized(it, 2) for it in (client, *(login or ()))))


def subscribe(*filters: str) -> bytes:
    """With QoS 1."""
    return mqtt(0x82, b"\0\1" + b"".join(sized(it, 2) + b"\1" for it in filters))


class Connection:
    """One socket. Every failure of it is an OSError."""

    def __init__(self, port: int, first_bytes: bytes) -> None:
        self.socket, self._buffer = socket.socket(), b""
        try:
            # Closing resets the connection, so that a million of them leave no ports in TIME_WAIT.
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            # Python's own timeout would poll before each call.
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("ll", PATIENCE_SECONDS, 0))
            self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self.socket.connect(("127.0.0.1", port))
            self.socket.sendall(first_bytes)
        except OSError:
            self.close()
            raise

    def close(self) -> None:
        """Ends it at once."""
        self.socket.close()

    def read(self) -> list[Packet]:
        """Waits for bytes, and returns the packets that they complete."""
        data = self.socket.recv(1 << 16)
        if not data:
            raise ConnectionError("the server has closed the connection")
        buffer, at, packets = self._buffer + data, 0, []
        while at + 2 <= len(buffer):
            # No packet here has 16 KiB, so a length has two bytes at most.
            start = at + (2 if buffer[at + 1] < 128 else 3)
            end = start + (buffer[at + 1] & 127) + (int.from_bytes(buffer[at + 2:start]) << 7)
            if end > len(buffer):
                break
            packets.append(Packet(buffer[at] >> 4, buffer[start:end]))
            at = end
        self._buffer = buffer[at:]
        for kind, body in packets:
            if (kind == CONNACK and body[1]) or (kind == SUBACK and 0x80 in body[2:]):
                raise ConnectionRefusedError(f"the server refuses with packet {kind}: {body.hex()}")
        return packets

    def wait_for(self, kind: int, count: int = 1) -> None:
        """Reads until so many packets of a kind have come."""
        while count > 0:
            count -= sum(it.kind == kind for it in self.read())

    def wait_for_end(self) -> None:
        """Reads until the server has closed the connection, and so has handled all that it was sent."""
        with suppress(ConnectionError):
            while self.socket.recv(1 << 16):
                pass


def publish(connection: Connection, messages: Iterable[tuple[str, bytes]], first_byte: int = QOS_1) -> None:
    """Publishes each payload under its topic, and waits for all acknowledgements."""
    for window in itertools.batched(messages, WINDOW):
        packets = (mqtt(first_byte, sized(topic, 2) + number.to_bytes(2) + payload) for number, (topic, payload) in enumerate(window, 1))
        connection.socket.sendall(b"".join(packets))
        connection.wait_for(PUBACK, len(window))


class Fleet:
    """Devices with the numbers below `size`. Each wave is spread over `ports`, and a device that fails tries again."""

    def __init__(self, size: int, ports: Sequence[int], login_of: Callable[[str], Login | None] = lambda _: None) -> None:
        self.size, self.ports, self.login_of = size, list(ports), login_of
        self.wave, self.duplicates = WAVE, 0
        # The errors after which a device has connected again.
        self.retries = Counter[str]()

    def register(self) -> None:
        """Each device makes its session, subscribes and leaves."""
        self._visit(lambda device: subscribe(topic_of(device)), lambda _, connection: connection.wait_for(SUBACK))

    def send(self, numbers: range, publisher: str = "") -> None:
        """Publishes the messages with these numbers to each device. The messages of one device lie far apart in the log."""
        def messages() -> Iterator[tuple[str, bytes]]:
            for number, device in itertools.product(numbers, range(self.size)):
                yield topic_of(device), (b"%d %d " % (device, number)).ljust(PAYLOAD_BYTES, b"x")

        connection = Connection(self.ports[0], connect("", self.login_of(publisher)))
        connection.wait_for(CONNACK)
        publish(connection, messages())
        connection.close()

    def collect(self, numbers: range) -> None:
        """Each device returns, and has to get its messages with these numbers in order. Earlier ones may come again."""
        # The next number of each device that has had a part of its messages.
        progress: dict[int, int] = {}

        def receive(device: int, connection: Connection) -> None:
            while progress.setdefault(device, numbers.start) < numbers.stop:
                acknowledgements = b""
                for kind, body in connection.read():
                    if kind == CONNACK and not body[0]:
                        raise RuntimeError(f"device {device} has lost its session")
                    if kind == PUBLISH:
                        id_at = 2 + int.from_bytes(body[:2])
                        owner, number = map(int, body[id_at + 2:].split()[:2])
                        if owner != device or number > progress[device]:
                            raise RuntimeError(f"device {device} waits for {progress[device]}, and gets {number} of device {owner}")
                        self.duplicates += number < progress[device]
                        progress[device] = max(progress[device], number + 1)
                        acknowledgements += b"\x40\2" + body[id_at:id_at + 2]
                connection.socket.sendall(acknowledgements)
            del progress[device]

        self._visit(lambda _: b"", receive)

    def _visit(self, request_of: Callable[[int], bytes], converse: Callable[[int, Connection], None]) -> None:
        for wave in itertools.batched(range(self.size), self.wave):
            left, ends = list(wave), time.monotonic() + PATIENCE_SECONDS
            while failures := self._try_wave(left, request_of, converse):
                left = list(failures)
                if time.monotonic() > ends:
                    raise RuntimeError(f"{len(left)} devices of a wave fail, such as device {left[0]}: {failures[left[0]]!r}")
                self.retries.update(map(str, failures.values()))
                time.sleep(RETRY_PAUSE_SECONDS)

    def _try_wave(self, wave: list[int], request_of: Callable[[int], bytes],
                  converse: Callable[[int, Connection], None]) -> dict[int, OSError]:
        """Returns the devices that have failed."""
        connections, failures = dict[int, Connection](), dict[int, OSError]()
        with ExitStack() as cleanup:
            for device in wave:
                name, port = name_of(device), self.ports[device % len(self.ports)]
                try:
                    connections[device] = Connection(port, connect(name, self.login_of(name)) + request_of(device))
                    cleanup.callback(connections[device].close)
                except OSError as error:
                    failures[device] = error

            for device, connection in connections.items():
                try:
                    converse(device, connection)
                except BlockingIOError:
                    raise RuntimeError(f"device {device} has waited for {PATIENCE_SECONDS} seconds in vain") from None
                except OSError as error:
                    failures[device] = error
                    continue
                # The device has all that it came for, so it does not return after a failure.
                with suppress(OSError):
                    connection.socket.sendall(DISCONNECT)

            for device in connections.keys() - failures.keys():
                connections[device].wait_for_end()
        return failures
