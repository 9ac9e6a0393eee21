"""The ways in which a channel or a connection of AMQP 0-9-1 ends. Each gets the connection, an open channel and a queue's name."""

import json
import socket
import struct
from base64 import b64encode
from collections.abc import Callable
from contextlib import suppress
from urllib.parse import quote
from urllib.request import Request, urlopen

from pika import spec
from wire import ANSWER_SECONDS_MAX, BODY, FRAME_MAX, Wire, content, framed, method

from harness.lab import until

Ending = Callable[[Wire, int, str], None]
CLOSE = spec.Connection.Close(200, "done", 0, 0)
# How long a client watches whether the broker closes the socket before it does.
LINGER_SECONDS = 0.1


def close_channel(wire: Wire, channel: int, _queue: str) -> None:
    """The client closes the channel."""
    wire.call(channel, spec.Channel.Close(200, "done", 0, 0))
    wire.channels.discard(channel)


def fail_channel(wire: Wire, channel: int, queue: str) -> None:
    """The broker closes the channel."""
    wire.call(channel, spec.Queue.Declare(queue=f"{queue}-missing", passive=True))


def close(wire: Wire, _channel: int, _queue: str) -> None:
    """The client closes the connection, and is slow to close the socket."""
    wire.call(0, CLOSE)
    wire.read(LINGER_SECONDS)
    wire.drop()


def close_in_haste(wire: Wire, _channel: int, _queue: str) -> None:
    """The client does not wait for `close-ok`."""
    wire.send(method(0, CLOSE))
    wire.drop()


def drop(wire: Wire, _channel: int, _queue: str) -> None:
    """The socket closes, as when a process exits."""
    wire.drop()


def reset(wire: Wire, _channel: int, _queue: str) -> None:
    """The client sends a TCP reset."""
    wire.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    wire.drop()


def half_close(wire: Wire, _channel: int, _queue: str) -> None:
    """The client ends its stream, and reads on."""
    with suppress(OSError):
        wire.socket.shutdown(socket.SHUT_WR)
    wire.read(ANSWER_SECONDS_MAX)


def fall_silent(wire: Wire, _channel: int, _queue: str) -> None:
    """The heartbeats stop. The connection has to have some."""
    wire.silent.set()
    wire.read(ANSWER_SECONDS_MAX)


def drop_in_message(missing_bytes: int) -> Ending:
    """The socket closes before the last bytes of a message. Its last frame has 12."""
    def end(wire: Wire, channel: int, queue: str) -> None:
        whole = method(channel, spec.Basic.Publish(routing_key=queue)) + content(channel, spec.BasicProperties(), b"half one", 4)
        wire.silent.set()
        wire.send(whole[:-missing_bytes])
        wire.drop()
    return end


def fail(frames: Callable[[int], bytes], answers_close: bool = True) -> Ending:
    """The broker closes the connection because of these frames."""
    def end(wire: Wire, channel: int, _queue: str) -> None:
        wire.answers_close = answers_close
        wire.send(frames(channel))
        wire.read(ANSWER_SECONDS_MAX)
    return end


def by_operator(management_port: int) -> Ending:
    """An operator closes the connection through the management API."""
    def ask(verb: str, path: str) -> bytes:
        login = {"Authorization": f"Basic {b64encode(b'guest:guest').decode()}"}
        request = Request(f"http://127.0.0.1:{management_port}/api/{path}", headers=login, method=verb)
        with urlopen(request, timeout=ANSWER_SECONDS_MAX) as answer:
            return bytes(answer.read())

    def end(wire: Wire, _channel: int, _queue: str) -> None:
        def names() -> list[str]:
            return [it["name"] for it in json.loads(ask("GET", "connections")) if it.get("user_provided_name") == wire.name]

        ask("DELETE", f"connections/{quote(until('the connection in the management API', names)[0])}")
        wire.read(ANSWER_SECONDS_MAX)
    return end


ENDINGS: dict[str, Ending] = {
    "channel.close": close_channel,
    "channel error": fail_channel,
    "connection.close": close,
    "close in haste": close_in_haste,
    "drop": drop,
    "reset": reset,
    "half close": half_close,
    "silence": fall_silent,
    "drop in a frame": drop_in_message(3),
    "drop in a message": drop_in_message(12),
    "second open": fail(lambda channel: method(channel, spec.Channel.Open())),
    "error without close-ok": fail(lambda channel: method(channel, spec.Basic.Qos(prefetch_size=1)), answers_close=False),
    "stray body": fail(lambda channel: framed(BODY, channel, b"a")),
    "bad frame end": fail(lambda channel: method(channel, spec.Basic.Qos())[:-1] + b"\0"),
    "huge frame": fail(lambda channel: framed(BODY, channel, bytes(2 * FRAME_MAX))),
}
