"""Deadlines that no setting shortens. Each scenario waits 10 or 30 seconds."""

import asyncio

from clients.nats.scene import CODE, Scene, header, scenario
from clients.nats.timed import EVERY
from clients.nats.wire import CLOSED, pub
from harness.lab import expect


@scenario
async def hung_tick(scene: Scene) -> None:
    """After 30 s without an answer, subscribers get the code 504, and the ticks go on."""
    subject = scene.declare(EVERY)
    worker = await scene.worker(None)
    reader = await scene.listen(subject)
    await asyncio.sleep(28)
    expect("the calls and the pushes before the deadline", (len(worker.messages), len(reader.messages)), (1, 0))
    expect("the code", header(await reader.wait(1), CODE), "504")
    await worker.wait(2)


@scenario
async def stalled_reader(scene: Scene) -> None:
    """A connection that takes no bytes for 10 seconds ends, also below the limit on unsent bytes."""
    reader, writer, frames = scene.bare(f"SUB {scene.name} 1", node=0), scene.bare(node=0), 0
    for _ in range(30):
        writer.do(pub(scene.name, bytes(1 << 20)))
    await asyncio.sleep(25)
    while frames < 30 and reader.read().line != CLOSED:
        frames += 1
    expect("whether the reader got all messages", frames == 30, False)
