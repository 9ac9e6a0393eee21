"""The scene of one scenario, with its names and connections."""

import asyncio
import inspect
import itertools
import ssl
import time
import traceback
import uuid
from base64 import b64decode, b64encode
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any

import nats
from nats.aio.client import Client as Connection
from nats.aio.msg import Msg

from clients.nats.wire import Client, pub
from harness.lab import PASSWORD, PATIENCE_SECONDS, Lab, expect, until

Ports = dict[str, list[int]]
Headers = dict[str, str]
Handler = Callable[[Msg], Awaitable[None]]
TYPED = {"Walser-Errors": "typed"}
CODE, REASON = "Nats-Service-Error-Code", "Nats-Service-Error"
# What `outcome` returns for a call without a reply.
NO_RESPONDERS, SILENCE = "no responders", "no answer"
# Scenes begin at different nodes.
TURNS = itertools.count()


def header(message: Msg, name: str) -> str | None:
    """The value of a header."""
    return (message.headers or {}).get(name)


async def eventually[T](what: str, probe: Callable[[], T]) -> T:
    """Waits for a true result while the connections go on working."""
    end = time.monotonic() + PATIENCE_SECONDS
    while not (result := probe()):
        if time.monotonic() > end:
            raise RuntimeError(f"waited in vain for {what}")
        await asyncio.sleep(0.01)
    return result


async def answer(call: Msg, body: bytes = b"", headers: Headers | None = None) -> None:
    """Replies without the copy of the call's headers that `respond` makes."""
    await call._client.publish(call.reply, body, headers=headers)


async def echo(call: Msg) -> None:
    """Answers with the payload."""
    await answer(call, call.data)


async def count(call: Msg, headers: Headers | None = None) -> None:
    """Adds the payload to the actor's state, and answers with the sum."""
    total = b"%d" % (int(b64decode(header(call, "Walser-State") or "MA==")) + int(call.data or 0))
    await answer(call, total, {"Walser-Set-State": b64encode(total).decode()} | (headers or {}))


async def outcome(caller: Connection, subject: str, body: str = "", headers: Headers | None = None,
                  seconds: float = PATIENCE_SECONDS) -> str:
    """The text of the reply, `error CODE`, NO_RESPONDERS or SILENCE."""
    try:
        reply = await caller.request(subject, body.encode(), seconds, headers=headers)
    except nats.errors.NoRespondersError:
        return NO_RESPONDERS
    except nats.errors.TimeoutError:
        return SILENCE
    if header(reply, CODE):
        return f"error {header(reply, CODE)}" + ("" if header(reply, REASON) else " without a reason")
    return str(reply.data.decode())


async def insist(caller: Connection, subject: str, body: str, call_id: str) -> str:
    """Repeats a call with its id until it has an answer."""
    end = time.monotonic() + 2 * PATIENCE_SECONDS
    while (found := await outcome(caller, subject, body, {"Nats-Msg-Id": call_id}, 2)) in (NO_RESPONDERS, SILENCE):
        if time.monotonic() > end:
            raise RuntimeError(f"call {call_id} of {subject} still gets {found}")
        await asyncio.sleep(0.05)
    return found


class Subscriber:
    """A subscription that keeps its messages. Each one gets a task of its own, so only the broker can keep them apart."""

    def __init__(self, connection: Connection, handler: Handler | None, errors: list[str]) -> None:
        self.connection, self.handler, self.errors = connection, handler, errors
        self.messages: list[Msg] = []
        self.subscription: Any = None
        self.tasks: set[asyncio.Task[None]] = set()

    async def take(self, message: Msg) -> None:
        """The client's callback."""
        self.messages.append(message)
        if self.handler:
            task = asyncio.create_task(self._handle(self.handler, message))
            self.tasks.add(task)
            task.add_done_callback(self.tasks.discard)

    async def _handle(self, handler: Handler, message: Msg) -> None:
        try:
            with suppress(nats.errors.ConnectionClosedError):
                await handler(message)
        except Exception as error:  # noqa: BLE001
            self.errors.append(f"a worker of {message.subject}: {error!r}")

    @property
    def bodies(self) -> list[str]:
        """The payloads so far."""
        return [it.data.decode() for it in self.messages]

    def values(self, name: str) -> list[str]:
        """This header of each message; empty where it is missing."""
        return [header(it, name) or "" for it in self.messages]

    async def wait(self, number: int) -> Msg:
        """Waits for so many messages, and returns the last of them."""
        try:
            await eventually("messages", lambda: len(self.messages) >= number)
        except RuntimeError:
            raise RuntimeError(f"waited in vain for {number} messages on {self.subscription.subject}, "
                               f"found {len(self.messages)}: {self.bodies!s:.200}") from None
        return self.messages[number - 1]


class Scene:
    """The names and the connections of one scenario. Its connections go to the nodes in turn."""

    def __init__(self, title: str, ports: Ports, lab: Lab | None, cleanup: ExitStack) -> None:
        self.ports, self._lab, self.cleanup = ports, lab, cleanup
        self.turns = itertools.count(next(TURNS))
        # A token that no other scenario uses.
        self.name = f"{title.replace('_', '-')}-{uuid.uuid4().hex[:8]}"
        self.connections: list[Connection] = []
        # What workers have raised and clients have reported. It fails the scenario.
        self.errors: list[str] = []

    @property
    def lab(self) -> Lab:
        """Walser's nodes."""
        assert self._lab, "this scenario does not run on the peer"
        return self._lab

    def port(self, protocol: str = "nats", node: int | None = None) -> int:
        """The port of this node, or of the next one."""
        return self.ports[protocol][(next(self.turns) if node is None else node) % len(self.ports[protocol])]

    def dial(self, node: int | None = None) -> Client:
        """A bare connection that has sent nothing."""
        return self.cleanup.enter_context(closing(Client(self.port(node=node))))

    def bare(self, *lines: str, node: int | None = None, **options: object) -> Client:
        """A bare connection whose CONNECT and lines the server has accepted."""
        client = self.dial(node)
        client.hello(**options)
        client.do(*lines)
        return client

    async def connect(self, node: int | None = None, **options: Any) -> Connection:
        """A connection of nats-py. By default it does not reconnect, and its errors fail the scenario."""
        async def report(error: Exception) -> None:
            self.errors.append(f"nats-py reports {error!r}")

        defaults = {"allow_reconnect": False, "error_cb": report, "connect_timeout": PATIENCE_SECONDS}
        self.connections.append(connection := await nats.connect(f"nats://127.0.0.1:{self.port(node=node)}", **defaults | options))
        return connection

    async def listen(
        self, subject: str, handler: Handler | None = None, queue: str = "", on: Connection | None = None
    ) -> Subscriber:
        """Subscribes and flushes, by default on a new connection."""
        subscriber = Subscriber(on or await self.connect(), handler, self.errors)
        subscriber.subscription = await subscriber.connection.subscribe(subject, queue, subscriber.take)
        await flush(subscriber.connection)
        return subscriber

    async def worker(self, handler: Handler | None, on: Connection | None = None) -> Subscriber:
        """A member of a queue group for all subjects below the scene's name."""
        return await self.listen(f"{self.name}.>", handler, "workers", on)

    def declare(self, options: str, tail: str = "*") -> str:
        """Declares a pattern below the scene's name, and returns one of its subjects."""
        self.lab.walser("service", "declare", f"{self.name}.{tail}", *options.split())
        self.spread()
        return f"{self.name}.a"

    def delete(self, *options: str) -> None:
        """Deletes the pattern that `declare` has by default."""
        self.lab.walser("service", "delete", f"{self.name}.*", *options)
        self.spread()

    def spread(self) -> None:
        """Waits until all nodes know the changes to the metadata so far. They come in order, so it looks for a later one."""
        def is_known(client: Client) -> bool:
            client.send(pub(marker, reply=f"_INBOX.{marker}"))
            return client.message().words[2] == "2"

        if len(self.ports["nats"]) > 1:
            marker = f"marker-{uuid.uuid4().hex}"
            self.lab.walser("service", "declare", marker, "--serial")
            for node in range(len(self.ports["nats"])):
                with closing(self.observer(node)) as client:
                    client.do(f"SUB {marker} 1", f"SUB _INBOX.{marker} 2")
                    until(f"a declaration at node {node + 1}", lambda it=client: is_known(it))  # type: ignore[misc]

    def observer(self, node: int) -> Client:
        """A bare connection that may do everything."""
        return self.login("admin", node) if self.lab.login else self.bare(node=node)

    def login(self, user: str, node: int | None = None) -> Client:
        """A bare connection with TLS, on which this user has logged in."""
        client = self.dial(node)
        client.secure(self.tls())
        client.hello(user=user, **{"pass": PASSWORD})
        client.do()
        return client

    def tls(self) -> ssl.SSLContext:
        """Trusts the nodes' authority."""
        return ssl.create_default_context(cafile=self.lab.login["WALSER_CA"])


async def flush(connection: Connection) -> None:
    """Waits until the server has all that was sent. nats-py writes a PING ahead of the commands in its buffer."""
    for _ in range(2):
        await connection.flush(int(PATIENCE_SECONDS))


Check = Callable[[Scene], Awaitable[None] | None]


def scenario(check: Check) -> Check:
    """Marks a scenario for `harness.cases.scenarios_in`. Its docstring describes it on the page of results."""
    return check


def play(check: Check, title: str, ports: Ports, lab: Lab | None, cleanup: ExitStack) -> None:
    """Runs a scenario. A failure names the scenario's line."""
    async def to_the_end(steps: Awaitable[None]) -> None:
        try:
            await steps
        finally:
            errors = list(scene.errors)
            for connection in scene.connections:
                with suppress(OSError, nats.errors.Error):
                    await asyncio.wait_for(connection.close(), PATIENCE_SECONDS)
            scene.errors = errors

    scene = Scene(title, ports, lab, cleanup)
    try:
        if inspect.isawaitable(steps := check(scene)):
            asyncio.run(to_the_end(steps))
    except Exception as error:
        place = next((it for it in traceback.extract_tb(error.__traceback__) if it.name == title), None)
        text = str(error) if isinstance(error, RuntimeError) else f"expected no exception, found {error!r}"
        text += f" ({Path(place.filename).name}:{place.lineno})" if place else ""
        raise RuntimeError("; ".join([text, *scene.errors[:2]])) from error
    expect("errors", scene.errors, [])
