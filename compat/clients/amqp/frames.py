"""Scenarios on a bare socket: bad frames, heartbeats, and what pika hides."""

import socket
import struct
import time
from contextlib import suppress
from typing import Any

from pika import frame, spec
from scene import WAIT_SECONDS, Scene, scenario

from harness.lab import expect

HEADER = b"AMQP\0\0\x09\x01"
METHOD, CONTENT, BODY, HEARTBEAT = 1, 2, 3, 8
CAPABILITIES = ("publisher_confirms", "basic.nack", "consumer_cancel_notify", "exchange_exchange_bindings", "connection.blocked",
                "consumer_priorities", "authentication_failure_close", "per_consumer_qos", "direct_reply_to")


def framed(kind: int, payload: bytes, channel: int = 1) -> bytes:
    """A frame."""
    return struct.pack(">BHI", kind, channel, len(payload)) + payload + b"\xce"


def method(it: Any, channel: int = 1) -> bytes:
    """The frame of a method."""
    return bytes(frame.Method(channel, it).marshal())


def announce(queue: str, size: int, channel: int = 1, properties: bytes = b"\0\0", **options: Any) -> bytes:
    """A publish and its content header."""
    header = struct.pack(">HHQ", 60, 0, size) + properties
    return method(spec.Basic.Publish(routing_key=queue, **options), channel) + framed(CONTENT, header, channel)


class Wire:
    """A connection that has sent nothing."""

    def __init__(self, scene: Scene) -> None:
        self.socket = scene.cleanup.enter_context(socket.create_connection(("127.0.0.1", next(scene.ports)), WAIT_SECONDS))
        self.input, self.send = scene.cleanup.enter_context(self.socket.makefile("rb")), self.socket.sendall

    def open(self, frame_max: int = 131_072, heartbeat: int = 0, capability: str = "") -> Wire:
        """Logs in, and opens channel 1."""
        self.send(HEADER)
        self.start = self.wait(spec.Connection.Start)
        properties = {"capabilities": {capability: True}} if capability else {}
        self.tune = self.call(spec.Connection.StartOk(properties, "PLAIN", "\0guest\0guest"), spec.Connection.Tune, 0)
        self.send(method(spec.Connection.TuneOk(2047, frame_max, heartbeat), 0))
        self.call(spec.Connection.Open(), spec.Connection.OpenOk, 0)
        self.call(spec.Channel.Open(), spec.Channel.OpenOk)
        return self

    def read(self) -> tuple[int, bytes]:
        """The type and the payload of the next frame. The type is 0 at the end of the connection."""
        with suppress(ConnectionResetError):
            if len(head := self.input.read(7)) == 7:
                return head[0], self.input.read(int.from_bytes(head[3:], "big") + 1)[:-1]
        return 0, b""

    def wait(self, *wanted: Any) -> Any:
        """The next frame, which has to be one of these methods."""
        kind, payload = self.read()
        found = frame.decode_frame(framed(kind, payload))[1].method if kind == METHOD else f"a frame of type {kind}" if kind else "the end"
        if not isinstance(found, wanted):
            raise RuntimeError(f"expected {wanted[0].NAME}, found {found}")  # noqa: TRY004
        return found

    def call(self, request: Any, answer: Any, channel: int = 1) -> Any:
        """Sends a method, and returns its answer."""
        self.send(method(request, channel))
        return self.wait(answer)

    def is_closed(self, code: int, text: str | None = None) -> None:
        """The broker closes the connection with this error."""
        close = self.wait(spec.Connection.Close)
        expect(f"the code of '{close.reply_text}'", close.reply_code, code)
        expect("the text", close.reply_text, text or close.reply_text)


@scenario
def greeting(scene: Scene) -> None:
    """The server names version 0-9, PLAIN, its capabilities and its limits."""
    wire = Wire(scene).open()
    start, offered = wire.start, wire.start.server_properties.get("capabilities", {})
    expect("version and PLAIN", (start.version_major, start.version_minor, "PLAIN" in str(start.mechanisms)), (0, 9, True))
    expect("missing capabilities", [it for it in CAPABILITIES if offered.get(it) is not True], [])
    expect("channels, frame size and heartbeat", (wire.tune.channel_max, wire.tune.frame_max, wire.tune.heartbeat), (2047, 131_072, 60))


@scenario
def wrong_header(scene: Scene) -> None:
    """An unknown protocol header gets one of the server's, and the end."""
    for header in (b"AMQP\0\0\x09\x07", b"GET / HT"):
        wire = Wire(scene)
        wire.send(header)
        expect("the answer's beginning, and what follows", (wire.input.read(8)[:4], wire.read()), (b"AMQP", (0, b"")))


@scenario
def heartbeats(scene: Scene) -> None:
    """The server sends heartbeats, keeps a client that sends them, and drops a silent one."""
    wire = Wire(scene).open(heartbeat=1)
    for _ in range(10):
        wire.send(framed(HEARTBEAT, b"", 0))
        time.sleep(0.4)
    began, kinds = time.monotonic(), []
    while (kind := wire.read()[0]) == HEARTBEAT and time.monotonic() < began + 10:
        kinds.append(kind)
    silence = time.monotonic() - began
    expect(f"whether {len(kinds)} heartbeats are at least 4", len(kinds) >= 4, True)
    expect(f"whether the end after {silence:.1f} s of silence comes within 1 to 10 s", 1 < silence < 10, True)


@scenario
def pipelined_confirms(scene: Scene) -> None:
    """Confirms count from 1 after the select, and cover each message once."""
    queue, wire, waiting = scene.queue(), Wire(scene).open(), set(range(1, 501))
    wire.send(announce(queue, 0))
    wire.call(spec.Confirm.Select(), spec.Confirm.SelectOk)
    wire.send(b"".join(announce(queue if it % 5 else scene.name("missing"), 0) for it in sorted(waiting)))
    while waiting:
        ack = wire.wait(spec.Basic.Ack)
        expect(f"whether the tag {ack.delivery_tag} is open", ack.delivery_tag in waiting, True)
        waiting -= set(range(ack.delivery_tag + 1)) if ack.multiple else {ack.delivery_tag}
    expect("counts", scene.counts(queue), (401, 0))


@scenario
def field_types(scene: Scene) -> None:
    """Each type of a header keeps its letter and its bytes."""
    values = [b"t\1", b"b\xff", b"B\xff", b"s\xff\xfe", b"u\xff\xfe", b"I\xff\0\0\1", b"i\xff\0\0\1", b"l\xff" + bytes(7),
              b"f" + struct.pack(">f", 1.5), b"d" + struct.pack(">d", 0.1), b"D\2\0\0\1\x3a", b"S\0\0\0\1\xff", b"x\0\0\0\1\0",
              b"A\0\0\0\2b\1", b"T" + bytes(7) + b"\1", b"F\0\0\0\0", b"V"]
    table = b"".join(bytes([1, ord("a") + index]) + value for index, value in enumerate(values))
    properties = struct.pack(">HI", 0x2080, len(table)) + table + b"\2id"
    queue, wire = scene.queue(), Wire(scene).open()
    wire.send(announce(queue, 0, properties=properties))
    wire.call(spec.Basic.Get(queue=queue), spec.Basic.GetOk)
    expect("the properties", wire.read()[1][12:].hex(), properties.hex())


@scenario
def interleaved(scene: Scene) -> None:
    """The frames of channels interleave, and a body may come in any pieces."""
    queue, other, wire = scene.queue(), scene.queue("other"), Wire(scene).open()
    wire.call(spec.Channel.Open(), spec.Channel.OpenOk, 2047)
    stream = announce(queue, 3) + framed(BODY, b"a") + announce(other, 1, 2047) + framed(HEARTBEAT, b"", 0)
    for byte in stream + framed(BODY, b"z", 2047) + framed(BODY, b"bc"):
        wire.send(bytes([byte]))
    scene.holds(queue, "abc")
    scene.holds(other, "z")


@scenario
def small_frames(scene: Scene) -> None:
    """The server keeps to the client's frame size."""
    wire, sizes = Wire(scene).open(frame_max=8192), list[int]()
    wire.call(spec.Basic.Get(queue=scene.filled("x" * 20_000)), spec.Basic.GetOk)
    expect("the type of the frame", wire.read()[0], CONTENT)
    while sum(sizes) < 20_000 and (size := len(wire.read()[1])):
        sizes.append(size)
    expect(f"the sum of {sizes}, and whether each fits", (sum(sizes), max(sizes) <= 8184), (20_000, True))


@scenario
def no_wait(scene: Scene) -> None:
    """`no-wait` gets no answer. The server makes up a consumer tag, and says it before the first delivery."""
    wire, name = Wire(scene).open(), scene.name()
    requests = [spec.Exchange.Declare(exchange=name, nowait=True), spec.Queue.Declare(queue=name, durable=True, nowait=True),
                spec.Queue.Bind(queue=name, exchange=name, routing_key="k", nowait=True), spec.Queue.Purge(queue=name, nowait=True)]
    wire.send(b"".join(map(method, requests)) + announce("k", 0, exchange=name))
    tag = wire.call(spec.Basic.Consume(queue=name), spec.Basic.ConsumeOk).consumer_tag
    expect("tags", (tag[:9], wire.wait(spec.Basic.Deliver).consumer_tag), ("amq.ctag-", tag))


@scenario
def closing_channel(scene: Scene) -> None:
    """A close names the method. The channel drops frames until `close-ok`, and can then be opened again."""
    queue, wire = scene.queue(), Wire(scene).open()
    close = wire.call(spec.Queue.Declare(queue=scene.name("missing"), passive=True), spec.Channel.Close)
    expect("code, class and method", (close.reply_code, close.class_id, close.method_id), (404, 50, 10))
    wire.send(announce(queue, 1) + framed(BODY, b"a") + method(spec.Basic.Qos()) + method(spec.Channel.CloseOk()))
    wire.call(spec.Channel.Open(), spec.Channel.OpenOk)
    wire.call(spec.Basic.Get(queue=queue), spec.Basic.GetEmpty)


@scenario
def repeated_tag(scene: Scene) -> None:
    """530: a consumer tag that the channel has already."""
    wire, consume = Wire(scene).open(), spec.Basic.Consume(queue=scene.queue(), consumer_tag="t")
    wire.call(consume, spec.Basic.ConsumeOk)
    wire.send(method(consume))
    wire.is_closed(530, "NOT_ALLOWED - attempt to reuse consumer tag 't'")


def bad_frames(name: str, title: str, code: int, data: bytes, text: str | None = None) -> None:
    """Registers a scenario in which frames end their connection, and no other."""
    def check(scene: Scene) -> None:
        bystander, wire = Wire(scene).open(), Wire(scene).open(frame_max=8192)
        wire.send(data)
        wire.is_closed(code, text)
        bystander.call(spec.Basic.Qos(), spec.Basic.QosOk)

    check.__name__, check.__doc__ = name, f"{code}: {title}."
    scenario(check)


bad_frames("bad_frame_end", "a wrong last byte of a frame", 501, method(spec.Basic.Qos())[:-1] + b"\0")
bad_frames("oversized_frame", "a frame above the agreed size", 501, announce("none", 9000) + framed(BODY, bytes(9000)))
bad_frames("unknown_frame", "an unknown type of frame", 501, framed(9, b""))
bad_frames("short_method", "a method that ends early", 501, framed(METHOD, struct.pack(">HHH", 50, 10, 0) + b"\x09a"))
bad_frames("unknown_channel", "a channel that is not open", 504, method(spec.Basic.Qos(), 7), "CHANNEL_ERROR - expected 'channel.open'")
bad_frames("second_open", "opening a channel twice", 504, method(spec.Channel.Open()), "CHANNEL_ERROR - second 'channel.open' seen")
bad_frames("body_without_header", "a body without a header", 505, method(spec.Basic.Publish()) + framed(BODY, b"a"))
bad_frames("body_without_method", "a body without a publish", 505, framed(BODY, b"a"))
bad_frames("method_in_body", "a method in place of a body", 505, announce("none", 1) + method(spec.Basic.Qos()))
bad_frames("immediate", "the flag `immediate`", 540, announce("none", 0, immediate=True), "NOT_IMPLEMENTED - immediate=true")
