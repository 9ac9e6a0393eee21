"""The frames of each protocol. Real clients refuse to pass a limit, and never stop reading. No I/O."""

import json
import struct

from faults.contract.logins import PASSWORD

# The property of an MQTT session that outlives its connection.
LASTING = b"\x11\0\1\0\0"


def varint(number: int) -> bytes:
    """As MQTT and Protobuf write it."""
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def sized(data: bytes | str, width: int) -> bytes:
    """After its length."""
    data = data.encode() if isinstance(data, str) else data
    return len(data).to_bytes(width) + data


def kafka(api: int, version: int, body: bytes) -> bytes:
    """A request without tagged fields."""
    return sized(struct.pack(">hhi", api, version, 1) + sized("limits", 2) + body, 4)


def kafka_fetch(topic: str, offset: int) -> bytes:
    """For a megabyte of the first partition."""
    partition = struct.pack(">iiqi", 1, 0, offset, 1 << 20)
    return kafka(1, 4, struct.pack(">iiiibi", -1, 20_000, 1, 1 << 20, 0, 1) + sized(topic, 2) + partition)


def mqtt(first: int, body: bytes) -> bytes:
    """A packet."""
    return bytes([first]) + varint(len(body)) + body


def mqtt_connect(client: str, properties: bytes = b"", user: str = "admin", will: str = "", will_delay: int = 0) -> bytes:
    """Of MQTT 5. `will` is the name of a retained will."""
    last = b"\5\x18" + will_delay.to_bytes(4) + sized(will, 2) + sized("gone", 2) if will else b""
    return mqtt(0x10, sized("MQTT", 2) + bytes([5, 0xe4 if will else 0xc0, 0, 0]) + varint(len(properties)) + properties
                + sized(client, 2) + last + sized(user, 2) + sized(PASSWORD, 2))


def mqtt_subscribe(*filters: str) -> bytes:
    """With QoS 1."""
    return mqtt(0x82, b"\0\1\0" + b"".join(sized(it, 2) + b"\1" for it in filters))


def mqtt_publish(name: str, payload: bytes, properties: bytes = b"", is_retained: bool = False) -> bytes:
    """With QoS 1."""
    return mqtt(0x32 | is_retained, sized(name, 2) + b"\0\1" + varint(len(properties)) + properties + payload)


def amqp(kind: int, payload: bytes, channel: int = 1) -> bytes:
    """A frame of AMQP 0-9-1."""
    return struct.pack(">BH", kind, channel) + sized(payload, 4) + b"\xce"


def amqp_method(method: tuple[int, int], arguments: bytes, channel: int = 1) -> bytes:
    """Its class and number, and its arguments."""
    return amqp(1, struct.pack(">HH", *method) + arguments, channel)


def amqp_open(user: str) -> bytes:
    """A connection with one channel."""
    login = bytes(4) + sized("PLAIN", 1) + sized(f"\0{user}\0{PASSWORD}", 4) + sized("en_US", 1)
    return (b"AMQP\0\0\x09\1" + amqp_method((10, 11), login, 0) + amqp_method((10, 31), struct.pack(">HIH", 2047, 131_072, 0), 0)
            + amqp_method((10, 40), b"\1/\0\0", 0) + amqp_method((20, 10), b"\0"))


AMQP_OPEN = amqp_open("admin")


def amqp_consume(queue: str, tag: str, *, no_wait: bool = False) -> bytes:
    """With acknowledgements, and without a limit on them."""
    return amqp_method((60, 20), bytes(2) + sized(queue, 1) + sized(tag, 1) + bytes([8 * no_wait]) + bytes(4))


def amqp_publish(key: str, body: bytes, properties: bytes = bytes(2), *, is_mandatory: bool = False, channel: int = 1) -> bytes:
    """To the default exchange."""
    return (amqp_method((60, 40), bytes(3) + sized(key, 1) + bytes([is_mandatory]), channel)
            + amqp(2, struct.pack(">HHQ", 60, 0, len(body)) + properties, channel)
            + b"".join(amqp(3, body[at:at + 100_000], channel) for at in range(0, len(body), 100_000)))


def described(code: int, *fields: bytes | str | int | None) -> bytes:
    """A list of AMQP 1.0. Bytes are encoded already."""
    def encoded(field: bytes | str | int | None) -> bytes:
        if field is None or isinstance(field, bool):
            return {None: b"\x40", True: b"\x41", False: b"\x42"}[field]
        return b"\x70" + field.to_bytes(4) if isinstance(field, int) else b"\xb1" + sized(field, 4) if isinstance(field, str) else field

    return bytes([0, 0x53, code, 0xd0]) + sized(len(fields).to_bytes(4) + b"".join(map(encoded, fields)), 4)


def amqp10(body: bytes) -> bytes:
    """A frame of the first channel."""
    return (8 + len(body)).to_bytes(4) + b"\2\0\0\0" + body


AMQP10_OPEN = b"AMQP\0\1\0\0" + amqp10(described(0x10, "limits")) + amqp10(described(0x11, None, 0, 1 << 20, 1 << 20))
STOMP_OPEN = b"CONNECT\naccept-version:1.2\nhost:/\n\n\0"
NATS_OPEN = b'CONNECT {"verbose":false,"headers":true}\r\n'


def remoting(code: int, fields: dict[str, object], body: bytes = b"") -> bytes:
    """A request with a header in JSON."""
    head = {"code": code, "language": "JAVA", "version": 413, "opaque": 1, "flag": 0,
            "extFields": {name: str(value) for name, value in fields.items()}}
    return sized(sized(json.dumps(head), 4) + body, 4)


def field(number: int, value: bytes | str | int) -> bytes:
    """Of Protobuf."""
    if isinstance(value, int):
        return varint(number << 3) + varint(value)
    data = value.encode() if isinstance(value, str) else value
    return varint(number << 3 | 2) + varint(len(data)) + data


def http2(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    """A frame."""
    return len(payload).to_bytes(3) + struct.pack(">BBI", kind, flags, stream) + payload


GRPC_OPEN = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + http2(4, 0, 0, b"")
# Without these frames, a connection gets only 64 KiB.
GRPC_WIDE_WINDOWS = http2(4, 0, 0, struct.pack(">HI", 4, 1 << 30)) + http2(8, 0, 0, (1 << 30).to_bytes(4))


def grpc(stream: int, method: str, client: str, message: bytes) -> bytes:
    """A call of RocketMQ's service. It has to fit the first window of flow control."""
    headers = {":method": "POST", ":scheme": "http", ":path": f"/apache.rocketmq.v2.MessagingService/{method}",
               "content-type": "application/grpc", "x-mq-client-id": client}
    data = b"\0" + sized(message, 4)
    return (http2(1, 4, stream, b"".join(b"\0" + sized(name, 1) + sized(value, 1) for name, value in headers.items()))
            + b"".join(http2(0, at + 16_000 >= len(data), stream, data[at:at + 16_000]) for at in range(0, len(data), 16_000)))


def amqp10_login(user: str) -> bytes:
    """A connection with SASL and one session."""
    sasl = described(0x41, b"\xa3\5PLAIN", b"\xa0" + sized(f"\0{user}\0{PASSWORD}", 1))
    return b"AMQP\3\1\0\0" + (8 + len(sasl)).to_bytes(4) + b"\2\1\0\0" + sasl + AMQP10_OPEN
