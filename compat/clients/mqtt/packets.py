"""A client that sends and shows single packets, so that a check can break the rules and see every flag."""

import os
import socket
import ssl
import struct
from dataclasses import dataclass, field

CONNECT, CONNACK, PUBLISH, PUBACK, PUBREC, PUBREL, PUBCOMP, SUBSCRIBE, SUBACK = range(1, 10)
UNSUBSCRIBE, UNSUBACK, PINGREQ, PINGRESP, DISCONNECT, AUTH = range(10, 16)
# The socket is closed.
CLOSED = 0
PATIENCE_SECONDS = float(os.environ.get("PATIENCE_SECONDS", "40"))

Value = int | bytes | tuple[bytes, bytes]
Properties = list[tuple[str, Value]]
# The number of each property, and its form: so many bytes, `v`ariable, `c`ounted, or a `p`air.
FORMS: dict[str, tuple[int, int | str]] = {
    "utf8": (1, 1), "lifetime": (2, 4), "content_type": (3, "c"), "reply_to": (8, "c"), "correlation": (9, "c"),
    "subscription": (11, "v"), "expiry": (17, 4), "assigned": (18, "c"), "keep_alive": (19, 2), "method": (21, "c"),
    "data": (22, "c"), "problems": (23, 1), "delay": (24, 4), "responses": (25, 1), "response": (26, "c"),
    "reason": (31, "c"), "receive_max": (33, 2), "alias_max": (34, 2), "alias": (35, 2), "qos_max": (36, 1),
    "retains": (37, 1), "user": (38, "p"), "packet_max": (39, 4),
}
NAMES = {number: (name, form) for name, (number, form) in FORMS.items()}


def expect(what: str, found: object, wanted: object) -> None:
    """Fails the check unless both are equal."""
    if found != wanted:
        raise RuntimeError(f"{what}: expected {wanted!s:.300}, found {found!s:.300}")


def varint(value: int) -> bytes:
    """A variable byte integer."""
    return bytes([value]) if value < 128 else bytes([value & 127 | 128]) + varint(value >> 7)


def counted(value: str | bytes) -> bytes:
    """A string or binary data."""
    data = value.encode() if isinstance(value, str) else value
    return struct.pack(">H", len(data)) + data


def frame(first: int, body: bytes = b"") -> bytes:
    """A packet with this first byte."""
    return bytes([first]) + varint(len(body)) + body


def encode_properties(properties: Properties) -> bytes:
    """Properties with their length."""
    data = b""
    for name, value in properties:
        number, form = FORMS[name]
        if isinstance(value, int):
            data += bytes([number]) + (value.to_bytes(form, "big") if isinstance(form, int) else varint(value))
        else:
            data += bytes([number]) + b"".join(map(counted, value if isinstance(value, tuple) else [value]))
    return varint(len(data)) + data


class Reader:
    """Takes fields from the front of some bytes."""

    def __init__(self, data: bytes) -> None:
        self.data = data

    def take(self, count: int) -> bytes:
        """So many bytes."""
        if count > len(self.data):
            raise EOFError
        taken, self.data = self.data[:count], self.data[count:]
        return taken

    def number(self, size: int) -> int:
        """A whole number."""
        return int.from_bytes(self.take(size), "big")

    def varint(self) -> int:
        """A variable byte integer."""
        byte = self.number(1)
        return byte if byte < 128 else byte & 127 | self.varint() << 7

    def counted(self) -> bytes:
        """A string or binary data."""
        return self.take(self.number(2))

    def properties(self) -> Properties:
        """Properties with their length."""
        inner, found = Reader(self.take(self.varint())), Properties()
        while inner.data:
            name, form = NAMES[inner.number(1)]
            if form == "p":
                found.append((name, (inner.counted(), inner.counted())))
            else:
                found.append((name, inner.number(form) if isinstance(form, int) else
                              inner.varint() if form == "v" else inner.counted()))
        return found


@dataclass
class Packet:
    """A packet of the server."""

    kind: int
    flags: int = 0
    size: int = 0
    id: int = 0
    reason: int = 0
    name: str = ""
    payload: bytes = b""
    has_session: bool = False
    properties: Properties = field(default_factory=list)

    @property
    def qos(self) -> int:
        """Of a PUBLISH."""
        return self.flags >> 1 & 3

    @property
    def is_retained(self) -> bool:
        """Of a PUBLISH."""
        return bool(self.flags & 1)

    @property
    def is_repeated(self) -> bool:
        """Of a PUBLISH."""
        return bool(self.flags & 8)

    def get(self, name: str) -> list[Value]:
        """The values of a property."""
        return [value for other, value in self.properties if other == name]


def decode(first: int, body: bytes, version: int) -> Packet:
    """The codes of a SUBACK or an UNSUBACK are its payload."""
    packet, reader = Packet(first >> 4, first & 15, len(frame(first, body))), Reader(body)
    if packet.kind != PUBLISH:
        expect("the reserved flags", packet.flags, 2 if packet.kind == PUBREL else 0)
    if packet.kind == CONNACK:
        flags = reader.number(1)
        expect("the reserved flags of CONNACK", flags >> 1, 0)
        packet.has_session = flags == 1
    if packet.kind == PUBLISH:
        packet.name = reader.counted().decode()
    if PUBACK <= packet.kind <= UNSUBACK or packet.qos and packet.kind == PUBLISH:
        packet.id = reader.number(2)
        expect("whether the packet has an id", packet.id > 0, True)
    if reader.data and packet.kind not in (PUBLISH, SUBACK, UNSUBACK):
        packet.reason = reader.number(1)
    if reader.data and version == 5:
        packet.properties = reader.properties()
    packet.payload = reader.data
    return packet


@dataclass
class Will:
    """The will in a CONNECT."""

    name: str
    payload: bytes = b"gone"
    qos: int = 1
    is_retained: bool = False
    properties: Properties = field(default_factory=list)


class Client:
    """One connection. `version` is the protocol's level."""

    def __init__(self, port: int, version: int = 5, tls: ssl.SSLContext | None = None, *, host: str = "127.0.0.1",
                 patience: float = PATIENCE_SECONDS) -> None:
        self.patience, self.socket = patience, socket.create_connection((host, port), patience)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname="localhost")
        self.version, self.buffer, self.last_id, self.connack = version, bytearray(), 0, Packet(CLOSED)
        # Packets that came while another kind was awaited.
        self.skipped: list[Packet] = []

    def send(self, data: bytes) -> None:
        """Writes bytes."""
        self.socket.sendall(data)

    def close(self) -> None:
        """Closes the socket without a word."""
        self.socket.close()

    def properties(self, properties: Properties | None) -> bytes:
        """Older versions have none."""
        return encode_properties(properties or []) if self.version == 5 else b""

    def hello(self, client: str, *, is_clean: bool = True, keep_alive: int = 0, will: Will | None = None,
              login: tuple[str, str] | None = None, properties: Properties | None = None) -> bytes:
        """A CONNECT."""
        flags = is_clean << 1 | (0xC0 if login else 0) | (4 | will.qos << 3 | will.is_retained << 5 if will else 0)
        body = counted("MQIsdp" if self.version == 3 else "MQTT") + struct.pack(">BBH", self.version, flags, keep_alive)
        body += self.properties(properties) + counted(client)
        if will:
            body += self.properties(will.properties) + counted(will.name) + counted(will.payload)
        return frame(0x10, body + b"".join(map(counted, login or ())))

    def message(self, name: str | bytes, payload: bytes = b"", qos: int = 0, *, flags: int = 0, number: int | None = None,
                properties: Properties | None = None) -> bytes:
        """A PUBLISH. Without a number, it has the next packet id."""
        packet_id = struct.pack(">H", self.next_id() if number is None else number) if qos else b""
        return frame(0x30 | qos << 1 | flags, counted(name) + packet_id + self.properties(properties) + payload)

    def next_id(self) -> int:
        """A packet id."""
        self.last_id = self.last_id % 65535 + 1
        return self.last_id

    def read(self, seconds: float | None = None) -> Packet | None:
        """The next packet from the socket. `None` if none comes in time."""
        self.socket.settimeout(seconds or self.patience)
        while True:
            try:
                header = Reader(bytes(self.buffer[:5]))
                first, length = header.number(1), header.varint()
                start = 1 + len(varint(length))
                if len(self.buffer) >= start + length:
                    body = bytes(self.buffer[start:start + length])
                    del self.buffer[:start + length]
                    return decode(first, body, self.version)
            except EOFError:
                pass
            try:
                data = self.socket.recv(1 << 16)
            except TimeoutError:
                return None
            except OSError:
                data = b""
            if not data:
                return Packet(CLOSED)
            self.buffer += data

    def wait(self, kind: int) -> Packet:
        """The next packet of a kind."""
        for at, skipped in enumerate(self.skipped):
            if skipped.kind == kind:
                return self.skipped.pop(at)
        while (packet := self.read()) and packet.kind not in (kind, CLOSED):
            self.skipped.append(packet)
        if not packet or packet.kind != kind:
            raise RuntimeError(f"waited for a packet of type {kind}; got {packet} after {self.skipped[-3:]}")
        return packet

    def ack(self, kind: int, number: int, reason: int = 0) -> None:
        """Sends a step of a delivery."""
        self.send(frame(kind << 4 | (2 if kind == PUBREL else 0), struct.pack(">H", number) + bytes([reason] if reason else [])))

    def publish(self, name: str, payload: bytes = b"", qos: int = 1, *, retain: bool = False,
                properties: Properties | None = None) -> int:
        """Publishes with all steps. Returns the reason code."""
        self.send(self.message(name, payload, qos, flags=retain, properties=properties))
        if qos == 0:
            return 0
        answer = self.wait(PUBACK if qos == 1 else PUBREC)
        expect("the id of the acknowledgement", answer.id, self.last_id)
        if qos == 2 and answer.reason < 0x80:
            self.ack(PUBREL, answer.id)
            expect("the id of PUBCOMP", self.wait(PUBCOMP).id, answer.id)
        return answer.reason

    def subscribe(self, *filters: str, options: int = 1, properties: Properties | None = None) -> list[int]:
        """Returns the reason codes."""
        body = b"".join(counted(it) + bytes([options]) for it in filters)
        self.send(frame(0x82, struct.pack(">H", self.next_id()) + self.properties(properties) + body))
        answer = self.wait(SUBACK)
        expect("the id of SUBACK", answer.id, self.last_id)
        return list(answer.payload)

    def unsubscribe(self, *filters: str) -> list[int]:
        """Returns the reason codes."""
        self.send(frame(0xA2, struct.pack(">H", self.next_id()) + self.properties(None) + b"".join(map(counted, filters))))
        answer = self.wait(UNSUBACK)
        expect("the id of UNSUBACK", answer.id, self.last_id)
        return list(answer.payload)

    def receive(self) -> Packet:
        """The next message, with all steps."""
        message = self.wait(PUBLISH)
        if message.qos:
            self.ack(PUBACK if message.qos == 1 else PUBREC, message.id)
        if message.qos == 2:
            expect("the id of PUBREL", self.wait(PUBREL).id, message.id)
            self.ack(PUBCOMP, message.id)
        return message

    def payloads(self, count: int) -> list[bytes]:
        """Those of so many messages."""
        return [self.receive().payload for _ in range(count)]

    def is_quiet(self, seconds: float = 0.7) -> None:
        """Fails if a packet comes."""
        expect("a further packet", self.skipped or self.read(seconds), None)

    def ping(self) -> None:
        """Waits for a PINGRESP."""
        self.send(frame(0xC0))
        self.wait(PINGRESP)

    def disconnect(self, reason: int = 0, properties: Properties | None = None) -> None:
        """Says goodbye, and waits until the server has closed the socket."""
        self.send(frame(0xE0, bytes([reason]) + self.properties(properties) if self.version == 5 else b""))
        self.wait(CLOSED)
        self.close()

    def is_ended(self, *reasons: int) -> None:
        """The server closes the socket. In version 5, it first gives one of these reasons, if there are any."""
        self.wait(CLOSED)
        given = [it.reason for it in self.skipped if it.kind in (CONNACK, DISCONNECT)]
        if reasons and self.version == 5 and not set(given) & set(reasons):
            raise RuntimeError(f"the reason is {[hex(it) for it in given]}, and not {[hex(it) for it in reasons]}")
