"""The statements about connections, malformed packets and wills."""

import struct
import time

from clients.mqtt.lab import Scene
from clients.mqtt.packets import CLOSED, CONNACK, PUBACK, PUBLISH, SUBACK, Properties, Will, counted, expect, frame
from clients.mqtt.statements import checks

MALFORMED, PROTOCOL_ERROR = 0x81, 0x82


@checks("3.1.0-1 3.1.0-2", "3.1.0-1 3.1.0-2")
def one_connect(scene: Scene) -> None:
    """CONNECT comes first, and only once."""
    early = scene.dial()
    early.send(frame(0xC0))
    early.is_ended()
    twice = scene.connect()
    twice.send(twice.hello("again"))
    twice.is_ended(PROTOCOL_ERROR)


@checks("3.1.2-1 3.1.2-2 3.2.2-4 3.2.2-5", "3.1.2-1 3.1.2-2 3.2.2-6 3.2.2-7")
def versions(scene: Scene) -> None:
    """An unknown version is refused, and 3.1 is accepted."""
    client = scene.dial(4)
    client.send(client.hello("x").replace(b"MQTT\x04", b"MQTT\x09"))
    answer = client.wait(CONNACK)
    expect("the answer", (answer.reason, answer.has_session), (1, False))
    client.is_ended()
    other = scene.dial()
    other.send(other.hello("x").replace(b"MQTT", b"HTTP"))
    other.is_ended()
    old = scene.connect(version=3)
    old.subscribe(scene.name)
    scene.publish(b"3.1")
    expect("messages", old.payloads(1), [b"3.1"])


@checks("3.1.2-3 3.1.2-9 3.1.2-11 3.1.2-13 3.1.2-14 3.1.2-15 3.1.2-18 3.1.2-19 3.1.2-20 3.1.2-21 3.1.2-22 3.1.3-1 3.1.3-3 3.1.4-1",
        "3.1.2-3 3.1.2-9 3.1.2-11 3.1.2-12 3.1.2-13 3.1.2-16 3.1.2-17 3.1.2-18 3.1.2-19 3.1.3-1 3.1.3-3 3.1.4-1")
def connect_flags(scene: Scene) -> None:
    """A CONNECT whose flags do not fit its fields is refused."""
    will = (b"\0" if scene.version == 5 else b"") + counted(scene.name) + counted("gone")
    cases = [(0x03, b""), (0x06, b""), (0x0A, b""), (0x22, b""), (0x1E, will), (0x82, b""), (0x02, counted("user")),
             (0xC2, counted("user")), *([(0x42, counted("password"))] if scene.version == 4 else [])]
    for flags, rest in cases:
        client = scene.dial()
        head = counted("MQTT") + struct.pack(">BBH", scene.version, flags, 0) + client.properties(None)
        client.send(frame(0x10, head + counted(scene.title) + rest))
        client.wait(CLOSED)
        expect(f"whether flags {flags:#x} are accepted", any(it.reason == 0 for it in client.skipped), False)


@checks(v5="4.12.0-1")
def connect_properties(scene: Scene) -> None:
    """Wrong properties and an unknown way to log in have their reasons."""
    cases: list[tuple[Properties, tuple[int, ...]]] = [
        ([("receive_max", 0)], (PROTOCOL_ERROR,)), ([("packet_max", 0)], (PROTOCOL_ERROR,)), ([("problems", 2)], (PROTOCOL_ERROR,)),
        ([("expiry", 1), ("expiry", 1)], (PROTOCOL_ERROR,)), ([("alias", 1)], (MALFORMED, PROTOCOL_ERROR)),
        ([("data", b"x")], (PROTOCOL_ERROR,)), ([("method", b"unknown")], (0x8C,))]
    for properties, reasons in cases:
        client = scene.dial()
        client.send(client.hello(scene.title, properties=properties))
        client.is_ended(*reasons)


@checks("3.1.3-5 3.1.3-6 3.1.3-8 3.1.3-9", "3.1.2-28 3.1.3-5 3.1.3-6 3.1.3-7 3.2.2-16")
def client_ids(scene: Scene) -> None:
    """An empty client id gets one of its own."""
    clients = [scene.dial(), scene.dial()]
    for client in clients:
        client.send(client.hello(""))
        client.connack = client.wait(CONNACK)
        expect("the reason, and response information", (client.connack.reason, client.connack.get("response")), (0, []))
    for client in clients:
        client.ping()
    if scene.version == 5:
        expect("different ids", len({it.connack.get("assigned")[0] for it in clients}), 2)
    else:
        client = scene.dial()
        client.send(client.hello("", is_clean=False))
        expect("the reason", client.wait(CONNACK).reason, 2)
        client.is_ended()
    scene.connect("é" * 100)


@checks("3.1.4-2 3.1.4-3 3.1.4-4", "3.1.4-3 3.1.4-4 3.1.4-5")
def takeover(scene: Scene) -> None:
    """A second connection with a client id ends the first."""
    clients = [scene.connect("same")]
    for _ in range(3):
        clients.append(scene.connect("same"))
        clients[-2].is_ended(0x8E)
    clients[-1].ping()


@checks("3.1.4-5 3.2.0-1", "3.1.4-6 3.2.0-1 3.2.0-2")
def all_at_once(scene: Scene) -> None:
    """Packets right behind CONNECT count, also if the socket closes at once; behind a refused one they do not."""
    subscriber, refused, client = scene.subscriber(), scene.dial(), scene.dial()
    refused.send(refused.hello("x", will=Will("a/#")) + refused.message(scene.name, b"refused"))
    refused.is_ended()
    client.send(client.hello(scene.title) + client.message(scene.name, b"one") + client.message(scene.name, b"two") + frame(0xE0))
    client.wait(CLOSED)
    expect("messages", subscriber.payloads(2), [b"one", b"two"])


@checks("3.1.2-24 3.12.4-1", "3.1.2-22 3.12.4-1")
def keep_alive(scene: Scene) -> None:
    """Silence for one and a half periods ends a connection, and publishes its will."""
    subscriber, client = scene.subscriber(), scene.connect(keep_alive=2, will=Will(scene.name))
    for _ in range(3):
        time.sleep(1.3)
        client.ping()
    began = time.monotonic()
    client.is_ended()
    expect("whether it had three seconds", time.monotonic() - began > 2.5, True)
    expect("the will", subscriber.payloads(1), [b"gone"])


@checks("1.5.3-1 1.5.3-2 2.2.2-1 2.2.2-2 2.3.1-1 3.3.1-2 3.3.1-4 3.3.2-1 3.3.2-2 3.6.1-1 3.8.1-1 3.8.3-1 3.8.3-3 3.8.3-4 3.10.1-1 "
        "3.10.3-1 3.10.3-2 3.14.1-1 4.7.1-1 4.7.3-1 4.7.3-2 4.8.0-1",
        "1.5.4-1 1.5.4-2 2.1.3-1 2.2.1-3 3.3.1-2 3.3.1-4 3.3.2-1 3.3.2-2 3.6.1-1 3.8.1-1 3.8.3-1 3.8.3-2 3.8.3-5 3.10.1-1 "
        "3.10.3-1 3.10.3-2 3.14.1-1 3.15.1-1 4.7.0-1 4.7.3-1 4.7.3-2 4.13.1-1")
def malformed(scene: Scene) -> None:
    """A malformed packet ends its own connection, and no other."""
    bystander, maker = scene.subscriber(), scene.dial()
    head, name = b"\0\1" + maker.properties(None), counted(scene.name)
    cases = [maker.message(b"\xed\xa0\x80"), maker.message(b"\xff"), maker.message("a\0b"), maker.message("a/+"), maker.message("#"),
             maker.message(""), maker.message(scene.name, qos=1, number=0), maker.message(scene.name, flags=8),
             frame(0x36, name + head), frame(0x30, b"\0\x09a"), frame(0x60, b"\0\1"), frame(0x80, head + name + b"\0"),
             frame(0x82, head), frame(0x82, head + name + b"\3"), frame(0x82, head + name + b"\x40"), frame(0x82, head + name),
             frame(0x82, head + counted(b"\xff") + b"\0"), frame(0xA0, head + name), frame(0xA2, head), frame(0xA2, head + counted(b"\xff")),
             frame(0xE1), frame(0xC1), frame(0x00), frame(0xF1), frame(0x20, b"\0\0"), frame(0x40, b"\0"), b"\x30\xff\xff\xff\xff\x01"]
    for number, case in enumerate(cases):
        client = scene.connect()
        client.send(case)
        try:
            client.is_ended()
        except RuntimeError as error:
            raise RuntimeError(f"case {number}, {case!r}: {error}") from error
    scene.publish(b"fine")
    expect("messages", bystander.payloads(1), [b"fine"])


@checks(v5="3.3.2-8 3.3.2-9 3.3.2-14 3.3.4-6 3.8.3-4 3.14.0-1 3.14.2-1 3.14.2-2 4.13.2-1")
def reasons(scene: Scene) -> None:
    """DISCONNECT says what was wrong."""
    maker = scene.connect()
    (alias_max,) = maker.connack.get("alias_max")
    assert isinstance(alias_max, int)
    for case, reason in [
        (maker.message(scene.name, properties=[("alias", 0)]), 0x94),
        (maker.message(scene.name, properties=[("alias", alias_max + 1)]), 0x94),
        (maker.message("", properties=[("alias", 1)]), PROTOCOL_ERROR),
        (maker.message(scene.name, properties=[("subscription", 1)]), PROTOCOL_ERROR),
        (maker.message(scene.name, properties=[("reply_to", b"a/#")]), PROTOCOL_ERROR),
        (maker.message(scene.name, properties=[("expiry", 1)]), MALFORMED),
        (frame(0x82, b"\0\1\0" + counted(f"$share/g/{scene.name}") + b"\4"), PROTOCOL_ERROR),
        (frame(0x82, b"\0\1\2\x0b\0" + counted(scene.name) + b"\0"), PROTOCOL_ERROR),
        (frame(0xE0, b"\0" + maker.properties([("expiry", 5)])), PROTOCOL_ERROR),
    ]:
        client = scene.connect()
        client.send(case)
        client.is_ended(reason)
        expect("an expiry in the server's DISCONNECT", client.skipped[-1].get("expiry"), [])


@checks("3.1.2-8 3.1.2-10 3.1.2-12 3.1.2-16 3.14.4-3", "3.1.2-7 3.1.2-8 3.1.2-10 3.1.2-14 3.14.4-3")
def wills(scene: Scene) -> None:
    """A will is published once, unless the client says goodbye."""
    subscriber = scene.subscriber(options=2)
    scene.connect(will=Will(scene.name, b"polite")).disconnect()
    scene.lasting(will=Will(scene.name, b"closed", qos=2)).close()
    message = subscriber.receive()
    expect("the will", (message.payload, message.qos), (b"closed", 2))
    scene.lasting().close()
    scene.connect(will=Will(scene.name, b"malformed")).send(frame(0x00))
    expect("the will", subscriber.payloads(1), [b"malformed"])
    subscriber.is_quiet()
    scene.subscriber().is_quiet()


@checks("3.1.2-17", "3.1.2-15")
def will_before_return(scene: Scene) -> None:
    """The retained will of a connection that is taken over does not replace what its successor publishes."""
    for _ in range(4):
        client = scene.connect("device", will=Will(scene.name, b"offline", is_retained=True))
        client.publish(scene.name, b"online", retain=True)
        expect("the retained message", scene.subscriber().payloads(1), [b"online"])
    subscriber = scene.subscriber()
    client.close()
    expect("messages", subscriber.payloads(2), [b"online", b"offline"])
    expect("the flag", scene.subscriber().receive().is_retained, True)


@checks(v5="3.1.3-9 3.1.3-10")
def will_delay(scene: Scene) -> None:
    """A will waits for its delay or for the end of its session, and keeps its properties."""
    subscriber = scene.subscriber()
    properties: Properties = [("content_type", b"text/plain"), ("user", (b"b", b"1")), ("user", (b"a", b"2"))]
    scene.lasting(will=Will(scene.name, b"prevented", properties=[("delay", 5)])).close()
    scene.lasting(will=Will(scene.name, b"late", properties=[("delay", 3), *properties])).disconnect(reason=4)
    subscriber.is_quiet(1.5)
    message = subscriber.receive()
    expect("the will", (message.payload, message.properties), (b"late", properties))
    scene.lasting("short", expiry=1, will=Will(scene.name, b"expired", properties=[("delay", 300)])).close()
    expect("the will", subscriber.payloads(1), [b"expired"])
    subscriber.is_quiet(2)


@checks("", "")
def byte_by_byte(scene: Scene) -> None:
    """Packets may arrive in any pieces."""
    client = scene.dial()
    subscribe = frame(0x82, b"\0\1" + client.properties(None) + counted(scene.name) + b"\0")
    for byte in client.hello(scene.title) + subscribe + client.message(scene.name, b"x" * 130, 1):
        client.send(bytes([byte]))
        time.sleep(0.001)
    for kind in (CONNACK, SUBACK, PUBACK):
        client.wait(kind)
    expect("the payload", client.wait(PUBLISH).payload, b"x" * 130)
