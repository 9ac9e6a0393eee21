"""A connection of AMQP 0-9-1 on a bare socket. Unlike a client library, it can pipeline methods, pass a limit and end anywhere."""

import select
import socket
import struct
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any
from uuid import uuid4

from pika import frame, spec

METHOD, HEADER, BODY, HEARTBEAT = 1, 2, 3, 8
# The bytes of a frame around its payload.
FRAME_OVERHEAD = 8
# What both brokers propose.
FRAME_MAX, CHANNEL_MAX = 131_072, 2047
ANSWER_SECONDS_MAX = 30
CAPABILITIES = {"consumer_cancel_notify": True, "basic.nack": True}


def framed(kind: int, channel: int, payload: bytes) -> bytes:
    """A frame."""
    return struct.pack(">BHI", kind, channel, len(payload)) + payload + b"\xce"


def method(channel: int, request: Any) -> bytes:
    """The frame of a method."""
    return bytes(frame.Method(channel, request).marshal())


def content(channel: int, properties: Any, body: bytes, payload_max: int) -> bytes:
    """The frames that follow `basic.publish`."""
    pieces = (framed(BODY, channel, body[at:at + payload_max]) for at in range(0, len(body), payload_max))
    return bytes(frame.Header(channel, len(body), properties).marshal()) + b"".join(pieces)


@dataclass
class Message:
    """A method with content, from the broker."""

    method: Any
    properties: Any = None
    size: int = 0
    body: bytearray = field(default_factory=bytearray)
    frame_bytes_max: int = 0


class Wire:
    """Passes each message, each close and each `basic.cancel` of the broker to `notice`, and None at the end of the stream."""

    def __init__(self, port: int, notice: Callable[[Any], None]) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), ANSWER_SECONDS_MAX)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.name = uuid4().hex
        self.notice = notice
        self.is_open = True
        self.answers_close = True
        self.channels: set[int] = set()
        self.input = bytearray()
        self.answers: list[Any] = []
        self.arriving: dict[int, Message] = {}
        # The thread of the heartbeats also sends.
        self.sending = threading.Lock()
        self.silent = threading.Event()

    def open(self, frame_max: int = FRAME_MAX, channel_max: int = CHANNEL_MAX, heartbeat: int = 0) -> bool:
        """Logs in. Returns whether the broker takes these limits."""
        self.send(b"AMQP\0\0\x09\x01")
        self.answer(0)
        properties = {"capabilities": CAPABILITIES, "connection_name": self.name}
        self.call(0, spec.Connection.StartOk(properties, "PLAIN", "\0guest\0guest"))
        self.send(method(0, spec.Connection.TuneOk(channel_max, frame_max, heartbeat)))
        if heartbeat:
            threading.Thread(target=self._beat, args=(heartbeat / 3,), daemon=True).start()
        return self.call(0, spec.Connection.Open()) is not None

    def _beat(self, seconds: float) -> None:
        while not self.silent.wait(seconds):
            self.send(framed(HEARTBEAT, 0, b""))

    def send(self, data: bytes) -> None:
        """Sends bytes. If the broker has gone, the next read shows that."""
        with self.sending, suppress(OSError):
            self.socket.sendall(data)

    def call(self, channel: int, request: Any, before: bytes = b"") -> Any:
        """Sends `before` and a method in one write, and returns the answer. That is None if the broker closes instead."""
        if isinstance(request, spec.Channel.Open):
            self.channels.add(channel)
        self.send(before + method(channel, request))
        return self.answer(channel)

    def answer(self, channel: int) -> Any:
        """Waits for the next answer."""
        self.read_until(lambda: bool(self.answers) or (channel != 0 and channel not in self.channels), ANSWER_SECONDS_MAX)
        if not self.answers and self.is_open and channel in (0, *self.channels):
            self.notice("no answer")
            self.drop()
        return self.answers.pop(0) if self.answers else None

    def read_until(self, is_done: Callable[[], bool], seconds: float) -> None:
        """Reads until the condition holds, the connection ends, or the time is over and nothing more has arrived."""
        end = time.monotonic() + seconds
        while self.is_open and not is_done() and select.select([self.socket], [], [], max(0, end - time.monotonic()))[0]:
            data = b""
            with suppress(ConnectionError):
                data = self.socket.recv(1 << 18)
            if not data:
                self.notice(None)
                self.drop()
            self.input += data
            self._take_frames()

    def read(self, seconds: float = 0) -> None:
        """Reads for some time, or until the connection ends."""
        self.read_until(lambda: False, seconds)

    def _take_frames(self) -> None:
        while self.is_open and len(self.input) >= (size := int.from_bytes(self.input[3:7], "big") + FRAME_OVERHEAD):
            data = bytes(self.input[:size])
            del self.input[:size]
            taken = frame.decode_frame(data)[1]
            if data[0] == METHOD:
                self._take_method(taken.channel_number, taken.method)
            elif data[0] != HEARTBEAT:
                self._take_content(taken, size)

    def _take_method(self, channel: int, taken: Any) -> None:
        if spec.has_content(taken.INDEX):
            self.arriving[channel] = Message(taken)
        elif isinstance(taken, spec.Channel.Close):
            self.notice(taken)
            self.channels.discard(channel)
            self.send(method(channel, spec.Channel.CloseOk()))
        elif isinstance(taken, spec.Connection.Close):
            self.notice(taken)
            if self.answers_close:
                self.send(method(0, spec.Connection.CloseOk()))
            self.drop()
        elif isinstance(taken, spec.Basic.Cancel):
            self.notice(taken)
        else:
            self.answers.append(taken)

    def _take_content(self, taken: Any, frame_bytes: int) -> None:
        message = self.arriving[taken.channel_number]
        message.frame_bytes_max = max(message.frame_bytes_max, frame_bytes)
        if isinstance(taken, frame.Header):
            message.properties = taken.properties
            message.size = taken.body_size
        else:
            message.body += taken.fragment

        if len(message.body) >= message.size:
            self.notice(self.arriving.pop(taken.channel_number))
            if isinstance(message.method, spec.Basic.GetOk):
                self.answers.append(message.method)

    def drop(self) -> None:
        """Closes the socket without a word."""
        self.is_open = False
        self.channels.clear()
        self.silent.set()
        with self.sending:
            self.socket.close()
