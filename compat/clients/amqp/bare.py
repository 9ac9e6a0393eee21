"""Just enough of AMQP 1.0 and STOMP on a socket to log in and to ask for a queue."""

import socket
import ssl
import struct
from contextlib import suppress

from scene import WAIT_SECONDS

Login = tuple[str, str] | None
AMQP, SASL = b"AMQP\0\1\0\0", b"AMQP\3\1\0\0"
NULL, ZERO, TRUE, FALSE = b"\x40", b"\x43", b"\x41", b"\x42"
OPEN, BEGIN, ATTACH, CLOSE, SOURCE, TARGET, SASL_INIT = 0x10, 0x11, 0x12, 0x18, 0x28, 0x29, 0x41
# The outcomes of an attempt.
OK, NO_LOGIN, NO_RIGHT = "ok", "login refused", "access refused"


def dial(port: int, tls: ssl.SSLContext | None = None) -> socket.socket:
    """A connection to a node."""
    plain = socket.create_connection(("127.0.0.1", port), WAIT_SECONDS)
    return tls.wrap_socket(plain, server_hostname="127.0.0.1") if tls else plain


def ask(connection: socket.socket, request: bytes, end: bytes | None = None) -> bytes:
    """Sends bytes, and reads until the answer contains `end` or the connection ends."""
    answer = b""
    with suppress(ConnectionError, ssl.SSLEOFError):
        connection.sendall(request)
        while not (end and end in answer) and (more := connection.recv(1 << 16)):
            answer += more
    return answer


def sized(code: int, data: bytes) -> bytes:
    """A value of AMQP 1.0 with a length of one byte."""
    return bytes([code, len(data)]) + data


def descriptor(code: int) -> bytes:
    """The beginning of a composite value."""
    return bytes([0, 0x53, code])


def composite(code: int, *fields: bytes) -> bytes:
    """A described list."""
    return descriptor(code) + sized(0xC0, bytes([len(fields)]) + b"".join(fields))


def frame(code: int, *fields: bytes) -> bytes:
    """A frame on channel 0."""
    body = composite(code, *fields)
    return struct.pack(">IBBH", 8 + len(body), 2, code == SASL_INIT, 0) + body


def amqp10(connection: socket.socket, login: Login, queue: str, is_reading: bool) -> str:
    """Attaches a link. Without a login, it leaves out SASL."""
    if login:
        plain = frame(SASL_INIT, sized(0xA3, b"PLAIN"), sized(0xA0, "\0".join(["", *login]).encode()))
        ask(connection, SASL + plain, descriptor(0x44))
    name, window, address = sized(0xA1, b"bare"), b"\x52\x10", sized(0xA1, f"/queues/{queue}".encode())
    if descriptor(OPEN) not in ask(connection, AMQP + frame(OPEN, name), descriptor(OPEN)):
        return NO_LOGIN
    ends = composite(SOURCE, address if is_reading else NULL), composite(TARGET, NULL if is_reading else address)
    attach = frame(ATTACH, name, ZERO, TRUE if is_reading else FALSE, NULL, NULL, *ends, NULL, NULL, ZERO)
    answer = ask(connection, frame(BEGIN, NULL, ZERO, window, window) + attach, descriptor(ATTACH)) + ask(connection, frame(CLOSE))
    return NO_RIGHT if b"amqp:unauthorized-access" in answer else OK if queue.encode() in answer else repr(answer)


def stomp(connection: socket.socket, login: Login, queue: str, is_reading: bool, host: str = "/", body: str = "stomp") -> str:
    """Subscribes or sends."""
    credentials = f"login:{login[0]}\npasscode:{login[1]}\n" if login else ""
    if not ask(connection, f"CONNECT\naccept-version:1.2\nhost:{host}\n{credentials}\n\0".encode(), b"\0").startswith(b"CONNECTED"):
        return NO_LOGIN
    headers = f"destination:/amq/queue/{queue}\nreceipt:r\n"
    request = f"SUBSCRIBE\n{headers}id:s\nack:client\n\n\0" if is_reading else f"SEND\n{headers}\n{body}\0"
    answer = ask(connection, request.encode(), b"RECEIPT")
    return OK if b"RECEIPT" in answer else NO_RIGHT if b"access_refused" in answer.lower() else repr(answer)
