"""Timed pushes: services with `--every`."""

import asyncio
import time

from nats.aio.msg import Msg

from clients.nats.scene import CODE, REASON, Scene, Subscriber, answer, eventually, flush, header, outcome, scenario
from clients.nats.wire import SILENCE_SECONDS
from harness.lab import PATIENCE_SECONDS, expect

TICK_SECONDS = 0.2
EVERY = "--every 200ms"


async def numbering_worker(scene: Scene) -> Subscriber:
    """A worker that answers each call with its number."""
    async def number(call: Msg) -> None:
        await answer(call, b"%d" % next(index for index, it in enumerate(worker.messages) if it is call))

    worker = await scene.worker(number)
    return worker


async def until_quiet(worker: Subscriber) -> None:
    """Waits for five ticks in a row without a call."""
    end, calls = time.monotonic() + PATIENCE_SECONDS, -1
    while calls != len(worker.messages):
        expect("whether the timer still runs", time.monotonic() > end, False)
        calls = len(worker.messages)
        await asyncio.sleep(5 * TICK_SECONDS)


@scenario
async def shared_timer(scene: Scene) -> None:
    """A hundred subscriptions at all nodes get every value, and cost one computation for each tick."""
    subject = scene.declare(EVERY)
    worker, connections, began = await numbering_worker(scene), [await scene.connect() for _ in range(10)], time.monotonic()
    readers = [await scene.listen(subject, on=it) for it in connections * 10]
    last = str(len(worker.messages) + 5)
    await eventually(f"value {last} at all subscribers", lambda: all(last in it.bodies for it in readers))
    ticks = int((time.monotonic() - began) / TICK_SECONDS) + 2
    expect(f"whether {len(worker.messages)} computations fit into {ticks} ticks", len(worker.messages) <= ticks, True)
    for reader in readers:
        values = [int(it) for it in reader.bodies]
        expect("a subscriber's values", values, list(range(values[0], values[0] + len(values))))


@scenario
async def start_and_stop(scene: Scene) -> None:
    """The first subscriber of a subject starts its timer, and the last one stops it. A wildcard sees pushes, and starts none."""
    subject = scene.declare(EVERY)
    worker, observer = await numbering_worker(scene), await scene.listen(f"{scene.name}.*")
    await asyncio.sleep(5 * TICK_SECONDS)
    expect("the calls without a subscriber", len(worker.messages), 0)
    first, second = await scene.listen(subject), await scene.listen(subject)
    await first.wait(2)
    await first.subscription.unsubscribe()
    await flush(first.connection)
    await second.wait(len(second.messages) + 4)
    await second.connection.close()
    await until_quiet(worker)
    expect("the wildcard's first values", observer.bodies[:4], list("0123"))
    await (await scene.listen(f"{scene.name}.b")).wait(1)
    expect("the subjects of the calls", list(dict.fromkeys(it.subject for it in worker.messages)), [subject, f"{scene.name}.b"])


@scenario
async def last_value(scene: Scene) -> None:
    """Ticks are skipped while one runs. A new subscriber gets the last value, if that has at most 64 KiB."""
    subject = scene.declare(EVERY)
    worker = await scene.worker(None)
    first = await scene.listen(subject)
    await answer(await worker.wait(1), b"small")
    await first.wait(1)
    for _ in range(3):
        expect("a new subscriber's value", (await (await scene.listen(subject)).wait(1)).data, b"small")
    await asyncio.sleep(5 * TICK_SECONDS)
    expect("the calls, and the first subscriber's values", (len(worker.messages), first.bodies), (2, ["small"]))
    await answer(await worker.wait(2), bytes((64 << 10) + 1))
    await first.wait(2)
    late = await scene.listen(subject)
    await asyncio.sleep(SILENCE_SECONDS)
    expect("the sizes that a new subscriber gets after a large value", [len(it.data) for it in late.messages], [])


@scenario
async def muting(scene: Scene) -> None:
    """`--mute-empty` drops answers without a payload, unless they are errors."""
    for tail, option, wanted in (("plain", "", ["", "x", "404", "end"]), ("muted", "--mute-empty", ["x", "404", "end"])):
        scene.declare(f"{EVERY} {option}", tail)
        worker = await scene.listen(f"{scene.name}.{tail}", queue="workers")
        reader = await scene.listen(f"{scene.name}.{tail}")
        for number, (body, headers) in enumerate(
            ((b"", None), (b"x", None), (b"", {CODE: "404", REASON: "none"}), (b"end", None)), 1
        ):
            await answer(await worker.wait(number), body, headers)
        await reader.wait(len(wanted))
        expect(f"the {tail} pushes", [header(it, CODE) or it.data.decode() for it in reader.messages], wanted)


@scenario
async def missing_worker(scene: Scene) -> None:
    """Without a worker, subscribers get the code 503. Values follow when one comes."""
    reader = await scene.listen(scene.declare(f"{EVERY} --mute-empty"))
    push = await reader.wait(1)
    expect("the code, and whether there is a reason", (header(push, CODE), bool(header(push, REASON))), ("503", True))
    await numbering_worker(scene)
    await eventually("a value", lambda: "1" in reader.bodies)


@scenario
async def direct_request(scene: Scene) -> None:
    """A request goes to a worker with the caller's name, and its reply to the caller alone."""
    subject = scene.declare(EVERY)
    worker = await scene.worker(lambda call: answer(call, call.data or b"tick"))
    reader = await scene.listen(subject)
    expect("the reply", await outcome(await scene.connect(), subject, "private"), "private")
    await reader.wait(len(reader.messages) + 3)
    expect("the pushes", set(reader.bodies), {"tick"})
    expect("the caller", [header(it, "Walser-Principal") for it in worker.messages if it.data], ["User:ANONYMOUS"])
