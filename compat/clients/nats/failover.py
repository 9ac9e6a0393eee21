"""Three nodes, of which some stop, die or pause."""

import asyncio
import itertools
import signal
import time
from typing import Any

from nats.aio.client import Client as Connection

from clients.nats.durable import DURABLE
from clients.nats.scene import Scene, count, echo, eventually, insist, outcome, scenario
from clients.nats.timed import EVERY
from clients.nats.wire import CLOSED, Client, pub
from harness.lab import PATIENCE_SECONDS, expect, until


async def roaming(scene: Scene, node: int, **options: Any) -> Connection:
    """A connection that was given one address, and moves when its node goes."""
    async def ignore(_: Exception) -> None:
        pass

    return await scene.connect(
        node, allow_reconnect=True, max_reconnect_attempts=-1, reconnect_time_wait=0.1, error_cb=ignore, **options
    )


def await_addresses(client: Client, wanted: set[str]) -> None:
    """Waits until the latest INFO has these addresses."""
    def has_them() -> bool:
        expect("a frame besides INFO", client.poll(0.1), None)
        return set(client.infos[-1].get("connect_urls", [])) == wanted

    try:
        until("addresses", has_them)
    except RuntimeError:
        expect("the addresses", client.infos[-1].get("connect_urls"), sorted(wanted))
        raise


def start(scene: Scene, settings: dict[str, str] | None = None) -> None:
    """Starts the nodes, and waits until each tells its clients about all."""
    scene.lab.start(settings)
    for node in range(3):
        client = scene.bare(node=node)
        await_addresses(client, {f"127.0.0.1:{it}" for it in scene.ports["nats"]})
        client.close()


@scenario
def discovery(scene: Scene) -> None:
    """INFO lists the live nodes, with their advertised addresses. It comes again, and whole, when they change."""
    start(scene)
    addresses = [f"127.0.0.1:{it}" for it in scene.ports["nats"]]
    client, old, last = scene.bare(node=0), scene.bare(node=0, protocol=0), scene.lab.nodes[2]
    expect("the different server ids", len({scene.dial(it).infos[0]["server_id"] for it in range(3)}), 3)
    last.kill()
    await_addresses(client, set(addresses[:2]))
    last.settings |= {"nats.advertised.address": f"localhost:{scene.port(node=2)}"}
    last.start()
    await_addresses(client, {*addresses[:2], f"localhost:{scene.port(node=2)}"})
    expect("the fields that a later INFO lacks", set(client.infos[0]) - set(client.infos[-1]), set())
    old.do()
    expect("the INFOs of a client with protocol 0", len(old.infos), 1)


@scenario
def members_take_turns(scene: Scene) -> None:
    """The members of a queue group take turns, whichever node the publisher uses."""
    start(scene)
    members = [scene.bare(f"SUB {scene.name}.a q 1", f"SUB {scene.name} 2", node=it) for it in range(3)]
    for node in range(3):
        scene.bare(node=node).do(*[pub(f"{scene.name}.a")] * 21, pub(scene.name, b"end"))
        expect(f"the messages from node {node + 1}", [len(it.before()) for it in members], [7, 7, 7])


@scenario
async def exact_sums(scene: Scene) -> None:
    """Each node is killed in turn while clients that know one address count with ids. No call is lost or counted twice."""
    async def add(key: int) -> None:
        for total in itertools.count(1):
            expect(f"the sum of key {key}", await insist(callers[key % 3], f"{scene.name}.{key}", "1", str(total)), str(total))
            sums[key] = total
            await asyncio.sleep(0.02)

    async def progress(when: str) -> None:
        goals = [it + 3 for it in sums]
        await eventually(f"calls {when}", lambda: adding.done() or all(it >= goal for it, goal in zip(sums, goals, strict=True)))
        if adding.done():
            await adding

    start(scene)
    scene.declare(f"{DURABLE} --timeout 2s")
    for node in range(2):
        await scene.worker(count, await roaming(scene, node))
    callers, sums = [await roaming(scene, it) for it in range(3)], [0] * 12
    adding = asyncio.gather(*map(add, range(len(sums))))
    try:
        await progress("at the start")
        for node in scene.lab.nodes:
            node.kill()
            await progress(f"while {node.title} is down")
            await asyncio.to_thread(node.start)
            await asyncio.to_thread(scene.lab.brokers.settle)
            await progress(f"after the restart of {node.title}")
    finally:
        adding.cancel()
        await asyncio.gather(adding, return_exceptions=True)


@scenario
async def surviving_subscriptions(scene: Scene) -> None:
    """Each node is killed in turn. Timed pushes and stored events go on, and the restarted node learns the subscriptions."""
    start(scene)
    for victim, node in enumerate(scene.lab.nodes):
        scene.name += "x"
        scene.lab.walser("topic", "create", scene.name, "--partitions=3")
        scene.declare(f"--topic {scene.name}", "bids.*")
        scene.declare(EVERY, "price.*")
        here, there = await scene.connect(victim + 1), await scene.connect(victim + 2)
        await scene.listen(f"{scene.name}.price.*", echo, "workers", there)
        await scene.listen(f"{scene.name}.plain", echo, on=there)
        prices = [await scene.listen(f"{scene.name}.price.{it}", on=here) for it in range(12)]
        bids = await scene.listen(f"{scene.name}.bids.*", on=here)
        await asyncio.gather(*(it.wait(1) for it in prices))
        node.kill()
        await asyncio.gather(*(insist(there, f"{scene.name}.bids.{it}", str(it), str(it)) for it in range(12)))
        await asyncio.gather(bids.wait(12), *(it.wait(len(it.messages) + 5) for it in prices))
        expect("the events", sorted(map(int, bids.bodies)), list(range(12)))
        await asyncio.to_thread(node.start)
        await asyncio.to_thread(scene.lab.brokers.settle)
        expect("a reply at the restarted node", await insist(await scene.connect(victim), f"{scene.name}.plain", "x", "1"), "x")
        for connection in scene.connections:
            await connection.close()


@scenario
async def lame_duck(scene: Scene) -> None:
    """A node that stops says so in a whole INFO, and closes its connections one by one. Clients move."""
    async def note() -> None:
        warnings.append("lame duck")

    def watch() -> list[float]:
        ends: dict[int, float] = {}

        def have_ended() -> bool:
            for index, client in enumerate(clients):
                if index not in ends and (frame := client.poll(0)):
                    expect("the frame", frame.line, CLOSED)
                    ends[index] = time.monotonic()
            return len(ends) == len(clients)

        until("the end of all connections", have_ended)
        return sorted(ends.values())

    start(scene, {"nats.lame.duck.ms": "3000"})
    warnings: list[str] = []
    worker = await scene.worker(echo, await roaming(scene, 0, lame_duck_mode_cb=note))
    clients, caller = [scene.bare(node=0) for _ in range(20)], await scene.connect(1)
    ends, _ = await asyncio.gather(asyncio.to_thread(watch), asyncio.to_thread(scene.lab.nodes[0].stop))
    expect("whether the connections ended over more than a second", ends[-1] - ends[0] > 1, True)
    for info in (it.infos[-1] for it in clients):
        expect("ldm and max_payload", (info.get("ldm"), info.get("max_payload")), (True, 1 << 20))
    expect("what nats-py has reported", warnings[:1], ["lame duck"])
    expect("the reply of the worker that has moved", await insist(caller, f"{scene.name}.a", "x", "1"), "x")
    await worker.connection.close()


@scenario
async def paused_node(scene: Scene) -> None:
    """A node that does not answer does not block a flush. It learns the subscriptions when it goes on."""
    start(scene)
    process, connection = scene.lab.nodes[2].process, await scene.connect(0)
    process.send_signal(signal.SIGSTOP)
    await scene.worker(echo, connection)
    expect("the reply during the pause", await outcome(await scene.connect(1), f"{scene.name}.a", "x"), "x")
    process.send_signal(signal.SIGCONT)
    expect("the reply after it", await insist(await roaming(scene, 2), f"{scene.name}.a", "x", "1"), "x")


@scenario
def minority(scene: Scene) -> None:
    """A node without a majority closes its connections and takes no new ones, until the majority is back."""
    def is_accepted() -> bool:
        try:
            client = scene.dial(0)
            client.hello()
            return client.ask() == []
        except OSError:
            return False

    start(scene)
    client = scene.bare(node=0)
    for node in scene.lab.nodes[1:]:
        node.kill()
    expect("what the client gets", getattr(client.poll(PATIENCE_SECONDS), "line", "nothing"), CLOSED)
    expect("whether a new connection is accepted", is_accepted(), False)
    for node in scene.lab.nodes[1:]:
        node.start()
    until("a new connection", is_accepted)
