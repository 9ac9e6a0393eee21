"""The program for nats-py. `apps.py` describes the scenarios."""

import asyncio
import json
from collections.abc import Callable, Coroutine
from typing import Any

import nats
import nats.micro
from nats.micro.request import Request

from clients.nats.scene import NO_RESPONDERS, Scene, count, echo, eventually, flush, outcome
from harness.lab import PATIENCE_SECONDS, expect


async def publish(scene: Scene) -> None:
    reader, writer = await scene.listen(scene.name), await scene.connect()
    for number in range(1000):
        await writer.publish(scene.name, b"%d" % number)
    await reader.wait(1000)
    expect("the messages", reader.bodies, [str(it) for it in range(1000)])


async def wildcards(scene: Scene) -> None:
    one, rest, writer = await scene.listen(f"{scene.name}.*.x"), await scene.listen(f"{scene.name}.a.>"), await scene.connect()
    for tail in ("a", "b.x", "a.x.y", "b.y", "a.x"):
        await writer.publish(f"{scene.name}.{tail}", tail.encode())
    await asyncio.gather(one.wait(2), rest.wait(2))
    expect("the matches", (one.bodies, rest.bodies), (["b.x", "a.x"], ["a.x.y", "a.x"]))


async def queue(scene: Scene) -> None:
    first = await scene.worker(None)
    second, writer = await scene.worker(None, first.connection), await scene.connect()
    for number in range(200):
        await writer.publish(f"{scene.name}.a", b"%d" % number)
    await eventually("200 messages", lambda: len(first.messages + second.messages) >= 200)
    expect("the messages of both members", sorted(map(int, first.bodies + second.bodies)), list(range(200)))
    expect("whether both members got some", bool(first.messages and second.messages), True)


async def headers(scene: Scene) -> None:
    reader, writer, sent = await scene.listen(scene.name), await scene.connect(), {"Color": "red", "trace-id": "a: b"}
    await writer.publish(scene.name, headers=sent)
    expect("the headers", (await reader.wait(1)).headers, sent)


async def request(scene: Scene) -> None:
    await scene.listen(scene.name, echo)
    caller = await scene.connect()
    for is_old in (False, True):
        expect("the reply", (await caller.request(scene.name, b"hello", PATIENCE_SECONDS, old_style=is_old)).data, b"hello")


async def parallel(scene: Scene) -> None:
    await scene.worker(echo)
    caller, bodies = await scene.connect(), [str(it) for it in range(10_000)]
    replies = await asyncio.gather(*(outcome(caller, f"{scene.name}.a", it) for it in bodies))
    expect("the wrong replies", [it for it in zip(bodies, replies, strict=True) if it[0] != it[1]], [])


async def unanswered(scene: Scene) -> None:
    expect("the outcome", await outcome(await scene.connect(), scene.name), NO_RESPONDERS)


async def drain(scene: Scene) -> None:
    async def lane() -> None:
        while not leaving.is_closed:
            expect("the reply", await outcome(caller, f"{scene.name}.a", "hello"), "hello")

    async def leave() -> None:
        await eventually("requests", lambda: subscription.delivered >= 50)
        await scene.worker(echo)
        await leaving.drain()

    # With a buffer, nats-py writes the drain's PING ahead of its UNSUB, and loses requests on any server.
    leaving, caller = await scene.connect(pending_size=1), await scene.connect()
    # The callback itself answers, so that the drain waits for it.
    subscription = await leaving.subscribe(f"{scene.name}.>", "workers", echo)
    await flush(leaving)
    await asyncio.gather(leave(), *(lane() for _ in range(8)))


async def micro(scene: Scene) -> None:
    async def greet(call: Request) -> None:
        await (call.respond(b"hello " + call.data) if call.data else call.respond_error("400", "no name"))

    host, caller = await scene.connect(), await scene.connect()
    service = await nats.micro.add_service(host, name=scene.name, version="1.0.0")
    await service.add_endpoint(name="greet", subject=scene.name, handler=greet)
    await flush(host)
    expect("the replies", [await outcome(caller, scene.name, it) for it in ("ada", "")], ["hello ada", "error 400"])
    ping, info, stats = [json.loads(await outcome(caller, f"$SRV.{it}.{scene.name}")) for it in ("PING", "INFO", "STATS")]
    expect(
        "the name, the subject and the requests",
        (ping["name"], info["endpoints"][0]["subject"], stats["endpoints"][0]["num_requests"]),
        (scene.name, scene.name, 2),
    )


async def jetstream(scene: Scene) -> None:
    account = await (await scene.connect()).jetstream(timeout=PATIENCE_SECONDS).account_info()
    expect("the limit of streams", account.limits.max_streams, -1)


async def counter(scene: Scene) -> None:
    caller = await scene.connect()
    for start in (0, 20):
        worker = await scene.worker(count)
        for key in "ab":
            sums = await asyncio.gather(*(outcome(caller, f"{scene.name}.{key}", "1") for _ in range(20)))
            expect(f"the sums of {key}", sums, [str(start + it + 1) for it in range(20)])
        await worker.connection.drain()


SCENARIOS: dict[str, Callable[[Scene], Coroutine[Any, Any, None]]] = {
    it.__name__: it for it in (publish, wildcards, queue, headers, request, parallel, unanswered, drain, micro, jetstream, counter)}
