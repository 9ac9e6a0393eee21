"""A small STOMP client on a socket, which shows a check every frame. It knows the versions 1.0, 1.1 and 1.2."""

import itertools
import re
import socket
import time
from dataclasses import dataclass

from harness.lab import expect

PATIENCE_SECONDS = 10.0
SILENCE_SECONDS = 0.3
ESCAPES = {"\\": "\\\\", "\n": "\\n", ":": "\\c", "\r": "\\r"}
UNESCAPES = {escape: character for character, escape in ESCAPES.items()}
Headers = dict[str, str]


@dataclass
class Frame:
    """A frame from the server. Of repeated headers, `headers` has the first; `lines` has all as they came."""

    command: str
    headers: Headers
    body: bytes
    lines: list[str]

    def __str__(self) -> str:
        return f"{self.command} {self.headers.get('message', '')} {self.body[:120]!r}"


class Client:
    """One connection. Messages that arrive before an awaited frame are kept for `message`."""

    def __init__(self, port: int, version: str) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), PATIENCE_SECONDS)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.version, self.buffer, self.receipts = version, b"", itertools.count()
        self.heartbeats, self.is_closed = 0, False
        self.kept: list[Frame] = []

    def close(self) -> None:
        """Closes the socket without a DISCONNECT."""
        self.socket.close()

    def write(self, data: bytes) -> None:
        """Sends bytes as they are."""
        self.socket.settimeout(PATIENCE_SECONDS)
        self.socket.sendall(data)

    def send(self, command: str, headers: Headers | None = None, body: bytes = b"") -> None:
        """Sends a frame."""
        escapes = {} if self.version == "1.0" or command in ("CONNECT", "STOMP") else str.maketrans(ESCAPES)
        lines = [f"{key.translate(escapes)}:{value.translate(escapes)}" for key, value in (headers or {}).items()]
        self.write("\n".join([command, *lines, "", ""]).encode() + body + b"\0")

    def parse(self) -> Frame | None:
        """Takes a frame from the buffer if it is complete."""
        rest = self.buffer.lstrip(b"\r\n")
        self.heartbeats += self.buffer.count(b"\n", 0, len(self.buffer) - len(rest))
        self.buffer = rest
        head, is_complete, rest = rest.partition(b"\n\n")
        if not is_complete:
            return None
        command, *lines = head.decode().split("\n")
        headers: Headers = {}
        for line in lines:
            key, value = line.split(":", 1)
            if self.version != "1.0" and command != "CONNECTED":
                key, value = (re.sub(r"\\.", lambda found: UNESCAPES[found[0]], it) for it in (key, value))
            headers.setdefault(key, value)
        length = int(headers.get("content-length", rest.find(b"\0")))
        if not 0 <= length < len(rest):
            return None
        expect("the byte after the body", rest[length], 0)
        self.buffer = rest[length + 1:]
        return Frame(command, headers, rest[:length], lines)

    def read(self, seconds: float = PATIENCE_SECONDS) -> Frame | None:
        """The next frame, or None if the time is over or the server has closed the connection."""
        end = time.monotonic() + seconds
        while not (frame := self.parse()) and not self.is_closed and (left := end - time.monotonic()) > 0:
            self.socket.settimeout(left)
            try:
                data = self.socket.recv(1 << 20)
            except TimeoutError:
                break
            except ConnectionResetError:
                data = b""
            self.buffer += data
            self.is_closed = not data
        return frame

    def wait(self, command: str, what: str = "") -> Frame:
        """Expects a frame with this command."""
        while (frame := self.read()) and frame.command == "MESSAGE" != command:
            self.kept.append(frame)
        if frame is None or frame.command != command:
            found = frame or ("a closed connection" if self.is_closed else "nothing")
            raise RuntimeError(f"expected {command}{what}, found {found}")
        return frame

    def hello(self, headers: Headers | None = None, command: str = "CONNECT") -> None:
        """Sends the first frame."""
        since_1_1 = {} if self.version == "1.0" else {"accept-version": self.version, "host": "/"}
        self.send(command, {"login": "guest", "passcode": "guest"} | since_1_1 | (headers or {}))

    def ask(self, command: str, headers: Headers | None = None, body: bytes = b"") -> None:
        """Sends a frame, and waits for its receipt."""
        receipt = str(next(self.receipts))
        self.send(command, (headers or {}) | {"receipt": receipt}, body)
        expect("receipt-id", self.wait("RECEIPT", f" for {command}").headers.get("receipt-id"), receipt)

    def subscribe(self, destination: str, ack: str = "auto", headers: Headers | None = None) -> None:
        """Subscribes, by default with the id `s`."""
        self.ask("SUBSCRIBE", {"destination": destination, "id": "s", "ack": ack} | (headers or {}))

    def answer(self, command: str, message: Frame, headers: Headers | None = None) -> None:
        """Sends ACK or NACK in the way of the connection's version."""
        names = {"1.0": ["message-id"], "1.1": ["message-id", "subscription"], "1.2": ["ack"]}[self.version]
        expect("headers that MESSAGE lacks", [it for it in names if it not in message.headers], [])
        self.ask(command, {"id" if it == "ack" else it: message.headers[it] for it in names} | (headers or {}))

    def message(self, what: str = "") -> Frame:
        """The next message."""
        return self.kept.pop(0) if self.kept else self.wait("MESSAGE", what)

    def only(self, *bodies: str) -> list[Frame]:
        """Expects exactly these messages."""
        found = []
        for body in bodies:
            found.append(self.message(f" {body!r}"))
            expect("the next message", found[-1].body.decode(), body)
        expect("a further frame", self.kept.pop(0) if self.kept else self.read(SILENCE_SECONDS), None)
        expect("whether the connection is closed", self.is_closed, False)
        return found

    def disconnect(self) -> None:
        """Ends the connection in order."""
        self.ask("DISCONNECT")
        self.close()

    def closes(self) -> None:
        """Expects the server to close the connection."""
        while self.read():
            pass
        expect("whether the server has closed the connection", self.is_closed, True)
