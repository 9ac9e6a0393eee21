"""MQTT inside a WebSocket: chapter 6 of both standards."""

from contextlib import suppress

from clients.mqtt.lab import Lab
from clients.mqtt.packets import CONNACK, PINGREQ, PINGRESP, Client, expect, frame

TEXT, BINARY, CLOSE = 0x81, 0x82, 0x88


def upgrade(lab: Lab, more: str) -> tuple[Client, bytes]:
    """A connection that has asked for a WebSocket with these headers, and the answer."""
    client, answer = Client(lab.ports[-1], 4), b""
    lab.cleanup.callback(client.close)
    client.send(b"GET /mqtt HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
                b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n" + more.encode() + b"\r\n\r\n")
    while not answer.endswith(b"\r\n\r\n") and (byte := client.socket.recv(1)):
        answer += byte
    return client, answer.lower()


def wrap(first: int, data: bytes) -> bytes:
    """A short frame of a client, whose mask is zero."""
    return bytes([first, 0x80 | len(data), 0, 0, 0, 0]) + data


def unwrap(client: Client, count: int) -> bytes:
    """So many bytes out of short binary frames, or fewer if the server closes."""
    data = b""
    with client.socket.makefile("rb", 0) as stream, suppress(ConnectionResetError):
        while len(data) < count and (head := stream.read(2)) and head[0] != CLOSE:
            expect("the kind of the frame", head[0], BINARY)
            data += stream.read(head[1]) or b""
    return data


def websocket(lab: Lab) -> None:
    """Frames are binary and need not end with a packet. A foreign page gets no connection."""
    lab.start()
    offer = "Sec-WebSocket-Protocol: other, mqtt"
    client, answer = upgrade(lab, offer)
    expect("whether mqtt is chosen", b"sec-websocket-protocol: mqtt\r\n" in answer, True)
    hello, ping, pong = client.hello("framed"), frame(PINGREQ << 4), frame(PINGRESP << 4)
    client.send(b"".join(wrap(BINARY, it) for it in (hello[:1], b"", hello[1:7], hello[7:] + ping + ping[:1], ping[1:])))
    expect("the answers", unwrap(client, 8), frame(CONNACK << 4, bytes(2)) + 2 * pong)
    client.send(wrap(TEXT, client.message("a", b"text")) + wrap(BINARY, ping))
    expect("the answer behind a text frame", unwrap(client, 2), b"")
    expect("the answer to a foreign page", upgrade(lab, f"{offer}\r\nOrigin: https://example.org")[1][:12], b"http/1.1 403")
