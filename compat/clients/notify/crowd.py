"""Many requests and many streams on raw connections, for `size.py`. It does little for each, to leave the cores to the broker."""

import asyncio
import itertools
import json
import re
import socket
import time
from collections.abc import Iterable
from typing import cast

from clients.notify.api import ROOT

CONNECTIONS, PIPELINE, OPENING = 256, 64, 200
READ_PAUSE_SECONDS = 0.2
HEAD = re.compile(rb"HTTP/1.1 (\d+) .*?\r\ncontent-length: (\d+).*?\r\n\r\n", re.DOTALL | re.IGNORECASE)


def post(port: int, path: str, body: object) -> bytes:
    """A request below the root of the API."""
    content = json.dumps(body)
    return (f"POST {ROOT}{path} HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\nContent-Type: application/json\r\n"
            f"Content-Length: {len(content)}\r\n\r\n{content}").encode()


async def responses(peer: socket.socket, count: int) -> list[tuple[int, bytes]]:
    """The status and the body of the next responses. It reads seldom, since a wake-up for each response costs more than parsing."""
    found: list[tuple[int, bytes]] = []
    received, position = b"", 0
    while len(found) < count:
        await asyncio.sleep(READ_PAUSE_SECONDS)
        more = await asyncio.get_running_loop().sock_recv(peer, 1 << 18)
        if not more:
            raise RuntimeError("the node has closed a connection")
        received, position = received[position:] + more, 0
        while (head := HEAD.match(received, position)) and (end := head.end() + int(head[2])) <= len(received):
            found.append((int(head[1]), received[head.end():end]))
            position = end
    return found


async def pipeline(port: int, requests: Iterable[bytes], keeps_bodies: bool = False) -> list[bytes]:
    """Sends requests that are safe to repeat, and repeats those that get 503. The bodies come in any order."""
    async def connection() -> None:
        with socket.create_connection(("127.0.0.1", port)) as peer:
            peer.setblocking(False)
            batch: list[bytes] = []
            while batch := batch + list(itertools.islice(source, PIPELINE - len(batch))):
                await asyncio.get_running_loop().sock_sendall(peer, b"".join(batch))
                sent, batch = batch, []
                for request, (status, body) in zip(sent, await responses(peer, len(sent)), strict=True):
                    if status == 503:
                        batch.append(request)
                    elif status >= 300:
                        raise RuntimeError(f"{request!r} gets {status} {body!r}")
                    elif keeps_bodies:
                        bodies.append(body)

    source, bodies = iter(requests), list[bytes]()
    await asyncio.gather(*(connection() for _ in range(CONNECTIONS)))
    return bodies


class Listener(asyncio.Protocol):
    """One stream. `ready` ends with its first event, and `arrival` has the monotonic time at which `text` came."""

    def __init__(self, request: bytes, text: bytes) -> None:
        loop = asyncio.get_running_loop()
        self.ready: asyncio.Future[None] = loop.create_future()
        self.arrival: asyncio.Future[float] = loop.create_future()
        self._request, self._text, self._received = request, text, b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self.transport.write(self._request)

    def data_received(self, data: bytes) -> None:
        self._received += data
        if not self.ready.done():
            if b"event: ready" in self._received:
                self.ready.set_result(None)
            elif b'"error"' in self._received:
                self.ready.set_exception(RuntimeError(f"a stream gets {self._received!r}"))
        if self._text in self._received and not self.arrival.done():
            self.arrival.set_result(time.monotonic())


async def listen(port: int, tokens: list[str], text: str) -> list[Listener]:
    """Opens a stream for each token, and waits until all are ready."""
    async def open_one(token: str) -> Listener:
        async with opening:
            request = f"GET {ROOT}/me/stream?token={token} HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\n\r\n"
            listener = Listener(request.encode(), text.encode())
            await asyncio.get_running_loop().create_connection(lambda: listener, "127.0.0.1", port)
            await listener.ready
            return listener

    opening = asyncio.Semaphore(OPENING)
    return await asyncio.gather(*map(open_one, tokens))
