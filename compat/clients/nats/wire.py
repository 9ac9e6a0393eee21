"""A NATS client on a bare socket, for checks that need exact frames or a client that misbehaves."""

import json
import socket
import ssl
import time
from dataclasses import dataclass
from typing import Any

from harness.lab import PATIENCE_SECONDS, expect

# What a check waits before it believes that nothing comes.
SILENCE_SECONDS = 0.5
# Stands for the end of the connection among the lines.
CLOSED = "closed"
OPTIONS = {"verbose": False, "pedantic": False, "headers": True, "no_responders": True, "protocol": 1}


@dataclass
class Frame:
    """A line from the server, and the bytes that belong to it."""

    line: str
    block: bytes = b""
    body: bytes = b""

    @property
    def words(self) -> list[str]:
        """The verb and its arguments."""
        return self.line.split()

    @property
    def headers(self) -> dict[str, str]:
        """The headers. The status line has the key `NATS/1.0`."""
        first, *lines = self.block.decode().split("\r\n")
        return {first[:8]: first[9:]} | {it.partition(":")[0]: it.partition(":")[2].strip() for it in lines if it}


def pub(subject: str, body: bytes = b"", reply: str = "", block: bytes = b"") -> bytes:
    """A PUB, or an HPUB if there is a block of headers."""
    words = ["HPUB" if block else "PUB", subject, reply, str(len(block) or ""), str(len(block + body))]
    return " ".join(filter(None, words)).encode() + b"\r\n" + block + body + b"\r\n"


class Client:
    """A connection that has read the greeting. It answers pings while it reads, and keeps each INFO in `infos`."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), PATIENCE_SECONDS)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.buffer = bytearray()
        greeting = self.next_frame(PATIENCE_SECONDS) or Frame("silence")
        if not greeting.line.startswith("INFO "):
            self.close()
            raise ConnectionError(f"expected INFO, found {greeting.line}")
        self.infos: list[dict[str, Any]] = [json.loads(greeting.line[5:])]

    def close(self) -> None:
        """Closes the socket."""
        self.socket.close()

    def secure(self, context: ssl.SSLContext) -> None:
        """Starts TLS."""
        self.socket = context.wrap_socket(self.socket, server_hostname="127.0.0.1")

    def send(self, *parts: str | bytes) -> None:
        """Sends texts as lines, and bytes as they are."""
        self.socket.settimeout(PATIENCE_SECONDS)
        self.socket.sendall(b"".join(f"{it}\r\n".encode() if isinstance(it, str) else it for it in parts))

    def hello(self, **options: object) -> None:
        """Sends CONNECT."""
        self.send(f"CONNECT {json.dumps(OPTIONS | options)}")

    def _parse(self) -> Frame | None:
        line_size = self.buffer.find(b"\r\n")
        if line_size < 0:
            return None
        frame, end = Frame(self.buffer[:line_size].decode()), line_size + 2
        if frame.line.startswith(("MSG ", "HMSG ")):
            start, middle = end, end + (int(frame.words[-2]) if frame.line[0] == "H" else 0)
            end += int(frame.words[-1]) + 2
            if len(self.buffer) < end:
                return None
            expect(f"the end of {frame.line}", bytes(self.buffer[end - 2:end]), b"\r\n")
            frame.block, frame.body = bytes(self.buffer[start:middle]), bytes(self.buffer[middle:end - 2])
        del self.buffer[:end]
        return frame

    def next_frame(self, seconds: float) -> Frame | None:
        """The next frame, also if it is a PING or an INFO. None means silence."""
        end = time.monotonic() + seconds
        while not (frame := self._parse()):
            self.socket.settimeout(max(end - time.monotonic(), 0.001))
            try:
                data = self.socket.recv(1 << 16)
            except TimeoutError:
                return None
            except (ConnectionResetError, ssl.SSLError):
                data = b""
            if not data:
                return Frame(CLOSED)
            self.buffer += data
        return frame

    def poll(self, seconds: float = SILENCE_SECONDS) -> Frame | None:
        """The next frame that is no PING and no INFO. None means silence."""
        end = time.monotonic() + seconds
        while frame := self.next_frame(end - time.monotonic()):
            if frame.line.startswith("INFO "):
                self.infos.append(json.loads(frame.line[5:]))
            elif frame.line == "PING":
                try:
                    self.send("PONG")
                except OSError:
                    continue
            else:
                return frame
        return None

    def read(self) -> Frame:
        """The next frame, which has to come."""
        frame = self.poll(PATIENCE_SECONDS)
        if frame is None:
            raise RuntimeError("waited in vain for a frame")
        return frame

    def message(self) -> Frame:
        """The next frame, which has to be a message."""
        frame = self.read()
        expect("the next frame", "a message" if frame.words[0] in ("MSG", "HMSG") else frame.line, "a message")
        return frame

    def ask(self, *parts: str | bytes) -> list[str]:
        """Sends these parts and a PING. Returns the lines before the PONG; the last one is CLOSED if there is none."""
        self.send(*parts, "PING")
        lines: list[str] = []
        while CLOSED not in lines and (line := self.read().line) != "PONG":
            lines.append(line)
        return lines

    def do(self, *parts: str | bytes) -> None:
        """Sends these parts and flushes. The server has to take them without a word."""
        expect(f"the answer to {parts!s:.100}", self.ask(*parts), [])

    def before(self, last: bytes = b"end") -> list[Frame]:
        """The messages before the one with this body."""
        frames = []
        while (frame := self.message()).body != last:
            frames.append(frame)
        return frames

    def bodies(self) -> list[str]:
        """The bodies before `end`."""
        return [it.body.decode() for it in self.before()]
