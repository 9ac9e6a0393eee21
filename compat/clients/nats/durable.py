"""Actors with `--durable`: state, repeated calls and reminders."""

import asyncio
import time
from base64 import b64decode, b64encode

from nats.aio.msg import Msg

from clients.nats.scene import TYPED, Scene, answer, count, flush, header, outcome, scenario
from clients.nats.wire import SILENCE_SECONDS
from harness.lab import expect

DURABLE = "--keyed --durable"
STATE_BYTES_MAX = 64 << 10


async def obey(call: Msg) -> None:
    """Answers `ok` with the headers that the payload has, as lines of `NAME=VALUE` without the prefix `Walser-`."""
    lines = [it.partition("=") for it in call.data.decode().splitlines()]
    await answer(call, b"ok", {f"Walser-{name}": value for name, _, value in lines} or None)


def refused(what: str, found: str) -> None:
    """Expects that the broker has refused the worker's answer."""
    expect(what, found in ("error 500", "error 507") or found, True)


@scenario
async def state(scene: Scene) -> None:
    """A call carries the last state that was set, of any bytes up to 64 KiB. `-` removes it."""
    subject = scene.declare(DURABLE)
    worker, caller = await scene.worker(obey), await scene.connect()
    largest = b64encode(bytes(range(256)) * (STATE_BYTES_MAX // 256)).decode()
    for body in ("Set-State=MQ==", "", f"Set-State={largest}", "Set-State=-", ""):
        expect("the reply", await outcome(caller, subject, body), "ok")
    found = ["largest" if it == largest else it for it in (header(it, "Walser-State") for it in worker.messages)]
    expect("the states", found, [None, "MQ==", "MQ==", "largest", None])


@scenario
async def refused_answers(scene: Scene) -> None:
    """An answer with a bad or too large state, or with bad or too many reminders, is refused and changes nothing."""
    subject = scene.declare(DURABLE)
    worker, caller = await scene.worker(obey), await scene.connect()
    most = ",".join(f"{it:064} 600000" for it in range(32))
    expect("the reply with 32 reminders", await outcome(caller, f"{scene.name}.b", f"Remind={most}"), "ok")
    await outcome(caller, subject, "Set-State=MQ==")
    bodies = ["Set-State=not base64!", f"Set-State={b64encode(bytes(STATE_BYTES_MAX + 1)).decode()}"]
    bodies += [f"Set-State=Mg==\nRemind={it}" for it in ("tea", "tea soon", "tea -5", f"{'n' * 65} 1", f"{most},more 1")]
    for body in bodies:
        refused(f"the outcome of {body!r:.60}", await outcome(caller, subject, body))
    await outcome(caller, subject)
    expect("the states since the first one", set(worker.values("Walser-State")[2:]), {"MQ=="})
    expect("the reminders", set(worker.values("Walser-Reminder")), {""})


@scenario
async def sums(scene: Scene) -> None:
    """Parallel calls from all nodes lose no update, also across deactivations."""
    scene.declare(DURABLE)
    for _ in range(2):
        await scene.worker(lambda call: count(call, {"Walser-Deactivate": "true"} if header(call, "Last") else {}))
    callers = [await scene.connect() for _ in range(3)]
    for key in "ab":
        calls = [
            outcome(it, f"{scene.name}.{key}", "1", headers) for it in callers for headers in [None, None, {"Last": "yes"}] * 5
        ]
        expect(f"the sums of {key}", set(await asyncio.gather(*calls)), {str(it + 1) for it in range(45)})


@scenario
async def message_ids(scene: Scene) -> None:
    """Calls with the same `Nats-Msg-Id` run once and get the same reply, at any node. Another actor runs its own."""
    subject = scene.declare(DURABLE)
    worker, callers = await scene.worker(count), [await scene.connect() for _ in range(3)]
    first, longest = {"Nats-Msg-Id": "first"}, {"Nats-Msg-Id": "i" * 256}
    expect("the parallel replies", await asyncio.gather(*(outcome(it, subject, "1", first) for it in callers * 2)), ["1"] * 6)
    expect("the replies for the longest id", [await outcome(it, subject, "1", longest) for it in callers], ["2"] * 3)
    expect("a late repetition", await outcome(callers[0], subject, "1", first), "1")
    expect("another actor's reply", await outcome(callers[0], f"{scene.name}.b", "7", first), "7")
    await outcome(callers[0], subject, "9", {"Nats-Msg-Id": "i" * 257})
    expect("the calls that have run", worker.bodies, ["1", "1", "7"])


@scenario
async def hung_worker(scene: Scene) -> None:
    """After `--timeout`, the caller gets a typed 504 and the actor a new epoch. The late answer changes nothing."""
    subject = scene.declare(f"{DURABLE} --timeout 2s")
    worker, caller, headers = await scene.worker(None), await scene.connect(), TYPED | {"Nats-Msg-Id": "1"}
    expect("the outcome", await outcome(caller, subject, "100", headers), "error 504")
    repetition = asyncio.create_task(outcome(caller, subject, "1", headers))
    await worker.wait(2)
    for call in worker.messages:
        await count(call)
    expect("the repetition's reply", await repetition, "1")
    await count(worker.messages[0])
    await flush(worker.connection)
    await caller.publish(subject)
    expect("the state", b64decode(header(await worker.wait(3), "Walser-State") or ""), b"1")
    first, second, _ = worker.values("Walser-Epoch")
    expect(f"whether epoch {second} is greater than {first}", second > first, True)


@scenario
async def dying_worker(scene: Scene) -> None:
    """If a worker dies in a call, the caller gets a typed 504. Another worker gets the waiting calls and the state."""
    subject = scene.declare(f"{DURABLE} --timeout 10m")
    old, caller = await scene.worker(None), await scene.connect()
    replies = asyncio.gather(*(outcome(caller, subject, it, TYPED) for it in ("5", "100", "1")))
    await count(await old.wait(1))
    await old.wait(2)
    new = await scene.worker(count)
    await old.connection.close()
    expect("the outcomes", await replies, ["5", "error 504", "6"])
    first, second = old.values("Walser-Epoch")[0], new.values("Walser-Epoch")[0]
    expect(f"whether epoch {second} is greater than {first}", second > first, True)


@scenario
async def reminders(scene: Scene) -> None:
    """A reminder comes once and not early, on the subject that set it, also to an idle actor. It can be moved or cancelled."""
    scene.declare(f"{DURABLE} --idle 500ms", "*.>")
    worker, caller, began = await scene.worker(obey), await scene.connect(), time.monotonic()
    await asyncio.gather(outcome(caller, f"{scene.name}.a.set", "Set-State=MQ==\nRemind=tea 1500, gone 2000,moved 600000"),
                         outcome(caller, f"{scene.name}.a.change", "Remind=gone -,moved 2500"))
    await worker.wait(3)
    expect("whether the first reminder came early", time.monotonic() - began < 1.45, False)
    await worker.wait(4)
    await asyncio.sleep(2 * SILENCE_SECONDS)
    found = [
        (it.subject.removeprefix(scene.name), header(it, "Walser-Reminder"), header(it, "Walser-State"), it.data)
        for it in worker.messages
    ]
    expect("the reminders", found[2:], [(".a.set", "tea", "MQ==", b""), (".a.change", "moved", "MQ==", b"")])


@scenario
async def repeated_reminder(scene: Scene) -> None:
    """A reminder waits for a worker, and comes again until an answer is accepted. That answer may set it anew."""
    subject = scene.declare(f"{DURABLE} --timeout 1s")
    first = await scene.worker(obey)
    await outcome(await scene.connect(), subject, "Remind=tea 1000")
    await first.connection.close()
    await asyncio.sleep(1.5)
    worker = await scene.worker(None)
    await answer(await worker.wait(2), headers={"Walser-Set-State": "not base64!"})
    await answer(await worker.wait(3), headers={"Walser-Remind": "tea 100"})
    await answer(await worker.wait(4))
    await asyncio.sleep(2)
    expect("the reminders", worker.values("Walser-Reminder"), ["tea"] * 4)


@scenario
async def deleting(scene: Scene) -> None:
    """A new declaration finds the states and reminders of a deleted one, unless that was purged."""
    subject = scene.declare(DURABLE)
    worker, caller = await scene.worker(obey), await scene.connect()
    await outcome(caller, subject, "Set-State=MQ==\nRemind=tea 2000")
    scene.delete()
    scene.declare(DURABLE)
    call = await worker.wait(2)
    expect("the reminder and its state", (header(call, "Walser-Reminder"), header(call, "Walser-State")), ("tea", "MQ=="))
    await outcome(caller, subject)
    scene.delete("--purge")
    scene.declare(DURABLE)
    expect("the reply after the purge", await outcome(caller, subject), "ok")
    expect("the state after the purge", header(worker.messages[-1], "Walser-State"), None)


@scenario
def topic_of_actors(scene: Scene) -> None:
    """`__actors` can be neither deleted nor given a retention while a service has actors."""
    scene.declare(DURABLE)
    for line in ("topic delete __actors --yes", "topic alter __actors --config cleanup.policy=delete"):
        done = scene.lab.run(*line.split())
        expect(f"whether `{line}` is refused for the actors", done.returncode != 0 and " actors" in done.stderr, True)
