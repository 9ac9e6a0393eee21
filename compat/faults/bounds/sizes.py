"""Each limit at its value, and just above. Above it, the client is told, and the node logs and counts the refusal."""

import json
import time
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from faults.bounds import crowd, frames
from faults.bounds.frames import described, field, sized
from faults.bounds.node import AllProtocolsNode, until

KIB, MIB = 1 << 10, 1 << 20
PUBACK, CONFIRM, RECEIPT, PONG = b"\x40\2\0\1", b"\0\x3c\0\x50", b"RECEIPT", b"PONG"
CONNECTIONS_MAX = 20
# A channel may have 10,000, which a test of the crate reaches. On one queue, so many take too long here.
CONSUMERS = 2000


class Limit(NamedTuple):
    """`request` makes all that a client sends to reach a value. It then reads `accepted` or `refused`, and the log has `logged`."""

    protocol: str
    value: int
    request: Callable[[int], bytes]
    accepted: bytes
    # Empty where the protocol can only close the connection.
    refused: bytes
    logged: str = ""


def exactly(size: int, make: Callable[[int], bytes]) -> bytes:
    """Pads something to a size."""
    return make(2 * size - 100 - len(make(size - 100)))


def publish(name: str = "a", properties: bytes = b"") -> bytes:
    """An MQTT client with one message."""
    return frames.mqtt_connect("sizes") + frames.mqtt_publish(name, b"", properties)


def pairs(size: int) -> bytes:
    """User properties of MQTT with values of this size in all."""
    return b"".join(b"\x26\0\0" + sized(b"v" * (size // 3 + (it < size % 3)), 2) for it in range(3))


def confirmed(body: bytes, headers: bytes = b"") -> bytes:
    """An AMQP client with one message."""
    return frames.AMQP_OPEN + frames.amqp_method((85, 10), b"\0") + frames.amqp_publish("large", body, b"\x20\0" + sized(headers, 4))


def transfer(size: int) -> bytes:
    """A client of AMQP 1.0 with one message."""
    link = described(0x12, "l", 0, False, None, None, described(0x28), described(0x29, "/queues/large"), None, None, 0)
    data = b"\0\x53\x75\xb0" + sized(bytes(size - 8), 4)
    parts = (described(0x14, 0, 0, b"\xa0\1t", 0, False, at + 100_000 < size) + data[at:at + 100_000] for at in range(0, size, 100_000))
    return frames.AMQP10_OPEN + frames.amqp10(link) + b"".join(map(frames.amqp10, parts))


def stomp_head(more: str) -> bytes:
    """The beginning of a SEND."""
    return f"SEND\ndestination:/amq/queue/large\nreceipt:r\n{more}\n".encode()


def consumers(count: int) -> bytes:
    """Only the last asks for an answer, because the client reads nothing while it sends."""
    others = b"".join(frames.amqp_consume(crowd.TOPIC, str(it), no_wait=True) for it in range(count - 1))
    return frames.AMQP_OPEN + others + frames.amqp_consume(crowd.TOPIC, "<last>")


def classic(body: bytes = b"x", properties: str = "") -> bytes:
    """A send of Remoting."""
    return frames.remoting(10, {"producerGroup": "p", "topic": "large", "queueId": 0, "sysFlag": 0, "bornTimestamp": 1, "flag": 0,
                                "properties": properties}, body)


def grpc_send(properties: int = 0, messages: int = 1) -> bytes:
    """A send of RocketMQ's gRPC."""
    message = (field(1, field(2, "large")) + b"".join(field(2, field(1, f"p{it}") + field(2, "v")) for it in range(properties))
               + field(3, field(3, "its-id") + field(6, 1)) + field(4, "x"))
    return frames.GRPC_OPEN + frames.grpc(1, "SendMessage", "sizes", field(1, message) * messages)


def post(path: str, body: object, size: int = 0) -> bytes:
    """A request of HTTP."""
    text = json.dumps(body).ljust(size)
    return (f"POST /api/v1/{path} HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\n"
            f"content-length: {len(text)}\r\n\r\n{text}").encode()


LIMITS = {
    "a request": Limit("kafka", 20 * MIB, lambda n: exactly(n + 4, lambda pad: frames.kafka(18, 99, bytes(pad))), b"\0\0\0\1", b"",
                       "socket.request.max.bytes"),
    "a packet": Limit("mqtt", MIB, lambda n: frames.mqtt_connect("sizes") + exactly(n, lambda pad: frames.mqtt_publish("a", bytes(pad))),
                      PUBACK, b"mqtt.max.packet.bytes"),
    "a client id": Limit("mqtt", 1024, lambda n: frames.mqtt_connect("c" * n) + b"\xc0\0", b"\xd0\0", b"1 to 1,024 bytes"),
    "a CONNECT": Limit("mqtt", 128 * KIB, lambda n: exactly(n, lambda pad: frames.mqtt_connect("sizes", pairs(pad))) + b"\xc0\0",
                       b"\xd0\0", b"", "128 KiB"),
    "levels": Limit("mqtt", 200, lambda n: publish("/".join("a" * n)), PUBACK, b"200 levels"),
    "aliases": Limit("mqtt", 32, lambda n: publish(properties=b"\x23" + n.to_bytes(2)), PUBACK, b"alias"),
    "user properties": Limit("mqtt", 1000, lambda n: publish(properties=b"\x26\0\1a\0\0" * n), PUBACK, b"user properties"),
    "filters": Limit("mqtt", 1000, lambda n: frames.mqtt_connect("sizes") + frames.mqtt_subscribe(*map(str, range(n - 1)))
                     + frames.mqtt_subscribe("last"), b"\x90\4\0\1\0\1", b"\x90\4\0\1\0\x97", "1000 subscriptions"),
    "a body": Limit("amqp", 16 * MIB, lambda n: confirmed(bytes(n)), CONFIRM, b"max size 16777216", "amqp.max.message.bytes"),
    "properties": Limit("amqp", 120 * KIB, lambda n: confirmed(b"", b"\1aS" + sized(bytes(n - 13), 4)), CONFIRM, b"122880 bytes"),
    "routing keys": Limit("amqp", 256, lambda n: confirmed(b"", b"\2CCA" + sized(b"S\0\0\0\1k" * (n - 1), 4)), CONFIRM, b"256 words"),
    "channels": Limit("amqp", 2047, lambda n: frames.AMQP_OPEN + b"".join(frames.amqp_method((20, 10), b"\0", it)
                                                                          for it in range(2, n + 1))
                      + frames.amqp_method((85, 10), b"\0", n), b"\0\x55\0\x0b", b"channel_max"),
    "a transfer": Limit("amqp", 16 * MIB + 64 * KIB, transfer, b"\0\x53\x24", b"message-size-exceeded", "16777216"),
    "a SEND": Limit("stomp", 16 * MIB, lambda n: frames.STOMP_OPEN + stomp_head(f"content-length:{n}\n") + bytes(n + 1), RECEIPT,
                    b"amqp.max.message.bytes="),
    "a head": Limit("stomp", 64 * KIB, lambda n: frames.STOMP_OPEN + exactly(n, lambda pad: stomp_head(f"a:{'v' * pad}\n")) + b"\0",
                    RECEIPT, b"headers take more"),
    "headers": Limit("stomp", 500, lambda n: frames.STOMP_OPEN + stomp_head("".join(f"h{it}:v\n" for it in range(n - 2))) + b"\0",
                     RECEIPT, b"headers."),
    "a payload": Limit("nats", MIB, lambda n: frames.NATS_OPEN + b"PUB a %d\r\n%b\r\nPING\r\n" % (n, bytes(n)), PONG,
                       b"Maximum Payload", "nats.max.payload.bytes"),
    "a line": Limit("nats", 4096, lambda n: frames.NATS_OPEN + b"SUB a".ljust(n - 1) + b"1\r\nPING\r\n", PONG, b"Maximum Control Line"),
    "subscriptions": Limit("nats", 100_000, lambda n: frames.NATS_OPEN + b"".join(b"SUB s%d %d\r\n" % (it, it) for it in range(n))
                           + b"PING\r\n", PONG, b"Maximum Subscriptions", "nats.max.subscriptions"),
    "a message": Limit("remoting", 4 * MIB, lambda n: classic(bytes(n)), b"msgId", b"4 MiB"),
    "its properties": Limit("remoting", 32_000, lambda n: classic(properties=f"a\1{'v' * (n - 3)}\2"), b"msgId", b"32000 bytes"),
    "a group": Limit("remoting", 120, lambda n: frames.remoting(14, {"consumerGroup": "g" * n, "topic": "large", "queueId": 0}),
                     b"offset", b"120 bytes"),
    "properties of a send": Limit("rocketmq", 128, grpc_send, b"its-id", b"properties"),
    "a batch": Limit("rocketmq", 256, lambda n: grpc_send(messages=n), b"its-id", b"256 messages"),
    "a body without records": Limit("http", 64 * KIB, lambda n: post("topics", {"name": "padded"}, n), b"HTTP/1.1 20", b"65536 bytes"),
    "one with records": Limit("http", 8 * MIB, lambda n: post("topics/large/records", {"records": [{"value": "x"}]}, n),
                              b"HTTP/1.1 20", b"8388608 bytes"),
    "records": Limit("http", 10_000, lambda n: post("topics/large/records", {"records": [{"value": "x"}] * n}), b"HTTP/1.1 20",
                     b"10000 records"),
}


def fault(node: AllProtocolsNode, limit: Limit) -> str:
    """What is wrong with a limit."""
    def answer(value: int) -> bytes:
        with node.connect(limit.protocol) as client:
            with suppress(OSError):
                client.sendall(limit.request(value))
            return until(client, limit.accepted, limit.refused or limit.accepted)

    before = node.refusals()
    if limit.accepted not in (got := answer(limit.value)) or node.refusals() > before:
        return f"{limit.value} is refused: {got[-200:]!r}"
    logged = len(node.logged())
    if limit.refused not in (got := answer(limit.value + 1)) or (got and not limit.refused):
        return f"the refusal is missing: {got[-200:]!r}"
    time.sleep(0.1)
    if node.refusals() == before:
        return "the refusal is not counted"
    return "" if (limit.logged or limit.refused.decode()) in node.logged()[logged:] else "the log does not name it"


def connections_fault(node: AllProtocolsNode, protocol: str) -> str:
    """The same for the limit on connections."""
    before, clients = node.refusals(), [node.connect(protocol) for _ in range(CONNECTIONS_MAX + 1)]
    is_right = not until(clients[-1], b"\n") and node.refusals() == before + 1
    for client in clients:
        client.close()
    return "" if is_right else "one connection too many does not give one refusal"


def consumers_fault(node: AllProtocolsNode) -> str:
    """What keeps a channel from having thousands of consumers, as it may in RabbitMQ."""
    with node.connect("amqp") as client:
        with suppress(OSError):
            client.sendall(consumers(CONSUMERS))
        got = until(client, b"<last>")
    return "" if b"<last>" in got else f"{CONSUMERS} are refused: {got[-200:]!r}"


def check() -> str:
    """Raises AssertionError."""
    node = AllProtocolsNode("sizes", {"message.max.bytes": 17 * MIB, "mqtt.max.subscriptions": 1000}
                | {f"{it}max.connections": CONNECTIONS_MAX for it in ("", "mqtt.", "amqp.", "nats.")})
    try:
        node.web("POST amqp/queues", {"vhost": "/", "name": "large"})
        faults = {f"{it}, connections": connections_fault(node, it) for it in ("mqtt", "amqp", "stomp", "nats", "remoting", "rocketmq")}
        faults |= {f"{limit.protocol}, {name}": fault(node, limit) for name, limit in LIMITS.items()}
        faults["amqp, consumers"] = consumers_fault(node)
        assert not any(faults.values()), "".join(f"\n    {name}: {why}" for name, why in faults.items() if why)
        peak = node.memory_bytes("VmHWM") - node.memory_bytes("RssFile")
        assert peak < crowd.MEMORY_BYTES_MAX, f"the node has taken {peak} bytes"
        return f"{len(faults)} limits, within {peak / 1e6:.0f} MB"
    finally:
        node.kill()
