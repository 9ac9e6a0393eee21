"""The connections and names of one check, and the requests that many checks make."""

import asyncio
import json
import ssl
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any

import nats
from nats.aio.client import Client as Connection
from nats.aio.msg import Msg
from nats.js import JetStreamContext
from nats.js.errors import APIError, NotFoundError

from harness.lab import PASSWORD, PATIENCE_SECONDS, Lab

# How long a check waits before it believes that no message comes.
SILENCE_SECONDS = 0.5
WRONG_LAST_SEQUENCE = 10071


class Scene:
    """`name` is the check's stream or bucket, and the first token of its subjects. The peer has no `cluster`."""

    connection: Connection
    js: JetStreamContext

    def __init__(self, name: str, ports: list[int], cluster: Lab | None) -> None:
        self.name, self.ports, self.cluster = name, ports, cluster
        self.connections: list[Connection] = []
        # What nats-py reports besides the results of its calls.
        self.errors: list[Exception] = []

    @property
    def lab(self) -> Lab:
        """The nodes of Walser."""
        if self.cluster is None:
            raise LookupError("this check cannot run on the peer")
        return self.cluster

    async def connect(self, user: str = "admin") -> Connection:
        """A connection to any node, which moves to another one after a kill. The user counts only on secured nodes."""
        async def report(error: Exception) -> None:
            self.errors.append(error)

        login: dict[str, Any] = {}
        if self.cluster and self.cluster.login:
            login = {"tls": ssl.create_default_context(cafile=self.cluster.login["WALSER_CA"]), "user": user, "password": PASSWORD}
        connection = await nats.connect([f"nats://127.0.0.1:{port}" for port in self.ports], error_cb=report,
                                        max_reconnect_attempts=-1, reconnect_time_wait=0.1, **login)
        self.connections.append(connection)
        return connection

    async def open(self) -> None:
        """Makes the check's main connection."""
        self.connection = await self.connect()
        self.js = self.connection.jetstream(timeout=PATIENCE_SECONDS)

    async def close(self) -> None:
        """Closes all connections."""
        while self.connections:
            with suppress(OSError):
                await self.connections.pop().close()

    async def restart(self) -> None:
        """Kills all nodes with SIGKILL, and starts them again."""
        self.lab.brokers.kill()
        await self.close()
        # No node of a cluster is ready before a majority runs.
        await asyncio.gather(*(asyncio.to_thread(node.start) for node in self.lab.nodes))
        await asyncio.to_thread(self.lab.brokers.settle)
        await self.open()

    async def api(self, subject: str, request: object = None) -> Any:
        """The answer to a request below `$JS.API`, also if it is an error. Bytes are sent as they are."""
        body = request if isinstance(request, bytes) else b"" if request is None else json.dumps(request).encode()
        return json.loads((await self.connection.request(f"$JS.API.{subject}", body, PATIENCE_SECONDS)).data)

    async def add_stream(self, **settings: Any) -> Any:
        """Creates the check's stream, with a replica on each node."""
        return await self.js.add_stream(name=self.name, subjects=[f"{self.name}.>"], num_replicas=len(self.ports), **settings)

    async def publish(self, tokens: Sequence[str]) -> None:
        """Publishes a message for each last token of a subject. Its body is the token."""
        for token in tokens:
            await self.js.publish(f"{self.name}.{token}", token.encode())

    async def stored(self) -> list[int]:
        """The sequences that a get finds in the check's stream."""
        found = []
        for sequence in range(1, (await self.js.stream_info(self.name)).state.last_seq + 1):
            with suppress(NotFoundError):
                found.append((await self.js.get_msg(self.name, sequence)).seq)
        return found


def sequences(messages: list[Msg]) -> list[int]:
    """The stream's sequence of each delivery."""
    return [message.metadata.sequence.stream for message in messages]


async def fetch(subscription: Any, count: int) -> list[Msg]:
    """Pulls until it has so many messages."""
    messages: list[Msg] = []
    while len(messages) < count:
        messages += await subscription.fetch(count - len(messages), PATIENCE_SECONDS)
    return messages


async def fetch_available(subscription: Any) -> list[Msg]:
    """What one short pull gets, which may be nothing."""
    try:
        return list(await subscription.fetch(20, SILENCE_SECONDS))
    except TimeoutError:
        return []


async def error_code(call: Awaitable[object]) -> int | None:
    """JetStream's `err_code` of a call, or None if it succeeds."""
    try:
        await call
    except APIError as error:
        return int(error.err_code or 0)
    return None


def play(check: Callable[[Scene], Awaitable[None]], ports: list[int], cluster: Lab | None) -> None:
    """Runs a check in an event loop of its own."""
    async def run() -> None:
        scene = Scene(check.__name__, ports, cluster)
        try:
            async with asyncio.timeout(3 * PATIENCE_SECONDS):
                await scene.open()
                await check(scene)
        finally:
            await scene.close()

    asyncio.run(run())
