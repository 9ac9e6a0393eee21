"""Actors without state: order, placement, notices, failures and declarations."""

import asyncio
from collections import Counter

from nats.aio.msg import Msg

from clients.nats.scene import NO_RESPONDERS, SILENCE, TYPED, Scene, answer, echo, eventually, flush, header, outcome, scenario
from clients.nats.wire import SILENCE_SECONDS, Client, pub
from harness.lab import PATIENCE_SECONDS, expect


class Overlaps:
    """A worker's handler that notes the most calls that have run at once, for each key."""

    def __init__(self) -> None:
        self.running: Counter[str | None] = Counter()
        self.most: Counter[str | None] = Counter()

    async def __call__(self, call: Msg) -> None:
        key = header(call, "Walser-Key")
        self.running[key] += 1
        self.most |= self.running
        await asyncio.sleep(0.005)
        self.running[key] -= 1
        await echo(call)


async def unless_told_to_hang(call: Msg) -> None:
    """Echoes, but never answers `hang`."""
    if call.data != b"hang":
        await echo(call)


def notice(worker: Client, kind: str) -> dict[str, str]:
    """The service, the key and the epoch of the next message, which has to have this subject."""
    frame = worker.message()
    expect("the next subject", frame.words[1], kind)
    return {it: frame.headers.get(f"Walser-{it}", "") for it in ("Service", "Key", "Epoch")}


@scenario
async def order(scene: Scene) -> None:
    """The calls of one connection keep their order, with and without a reply subject."""
    scene.declare("--keyed")
    worker, caller = await scene.worker(echo), await scene.connect()
    for number in range(300):
        await caller.publish(f"{scene.name}.{number % 3}", b"%d" % number, f"{scene.name}-ignored" * (number % 2))
    await worker.wait(300)
    for key in range(3):
        expect(
            f"the calls of key {key}",
            [int(it.data) for it in worker.messages if it.subject.endswith(f".{key}")],
            list(range(key, 300, 3)),
        )


@scenario
async def no_overlap(scene: Scene) -> None:
    """With several callers and workers, an actor runs one call at a time, at one worker."""
    scene.declare("--keyed")
    overlaps = Overlaps()
    workers, callers = [await scene.worker(overlaps) for _ in range(3)], [await scene.connect() for _ in range(3)]
    replies = await asyncio.gather(*(outcome(it, f"{scene.name}.{key}", "x") for it in callers for key in "abcd" * 15))
    expect("the replies", Counter(replies), {"x": 180})
    expect("the most calls at once", overlaps.most, dict.fromkeys("abcd", 1))
    expect("the keys of all workers", sorted(key for it in workers for key in set(it.values("Walser-Key"))), list("abcd"))


@scenario
async def independent_keys(scene: Scene) -> None:
    """A call that hangs delays no other actor."""
    subject = scene.declare("--keyed")
    worker, caller = await scene.worker(unless_told_to_hang), await scene.connect()
    await caller.publish(subject, b"hang")
    await caller.publish(subject, b"waits")
    expect("the replies", {await outcome(caller, f"{scene.name}.{it}", "x") for it in range(40)}, {"x"})
    expect("the calls of the actor that hangs", [it for it in worker.bodies if it != "x"], ["hang"])


@scenario
async def call_headers(scene: Scene) -> None:
    """The first `*` is the key. A call names its service, key, epoch and caller, whatever the caller forges."""
    scene.declare("--keyed", "*.>")
    worker, caller = await scene.worker(echo), await scene.connect()
    passed = {"Color": "red", "Walser-Chain": "cart/bob"}
    forged = {f"Walser-{it}": "Zm9yZ2Vk" for it in ("Principal", "Service", "Key", "Epoch", "State", "Reminder", "Set-State")}
    for tail, headers in (("ada.add", {}), ("ada.show.all", forged)):
        expect("the reply", await outcome(caller, f"{scene.name}.{tail}", "x", passed | headers), "x")
        call, epoch = worker.messages[-1], worker.values("Walser-Epoch")[0]
        expect("the subject", call.subject, f"{scene.name}.{tail}")
        expect(
            "the headers",
            call.headers,
            passed
            | {
                "Walser-Service": f"{scene.name}.*.>",
                "Walser-Key": "ada",
                "Walser-Epoch": epoch,
                "Walser-Principal": "User:ANONYMOUS",
            },
        )


@scenario
async def reply_headers(scene: Scene) -> None:
    """The caller gets the worker's own headers and errors, but none that begin with `Walser-`."""
    own = {"Color": "red", "Nats-Service-Error-Code": "404", "Nats-Service-Error": "no such cart"}
    subject = scene.declare("--keyed --durable")
    worker = await scene.worker(lambda call: answer(call, b"x", (call.headers or {}) | own | {"Walser-Set-State": "MQ=="}))
    expect("the headers", (await (await scene.connect()).request(subject, timeout=PATIENCE_SECONDS)).headers, own)
    expect("the key of the call", worker.values("Walser-Key"), ["a"])


@scenario
async def serial(scene: Scene) -> None:
    """A serial service runs one call at a time for all its subjects."""
    scene.declare("--serial", ">")
    overlaps = Overlaps()
    for _ in range(2):
        await scene.worker(overlaps)
    callers = [await scene.connect() for _ in range(3)]
    replies = await asyncio.gather(*(outcome(it, f"{scene.name}.{tail}", "x") for it in callers for tail in range(20)))
    expect("the replies", Counter(replies), {"x": 60})
    expect("the most calls at once", overlaps.most, {"-": 1})


@scenario
async def per_session(scene: Scene) -> None:
    """Each calling connection has an actor of its own, which ends with it."""
    scene.declare("--per-session")
    worker = await scene.worker(echo)
    ended = await scene.listen("$ACTOR.deactivated", on=worker.connection)
    callers = [await scene.connect() for _ in range(4)]
    for tail in "ab":
        expect("the replies", [await outcome(it, f"{scene.name}.{tail}", "x") for it in callers], ["x"] * 4)
    keys = worker.values("Walser-Key")
    expect(f"the different keys in {keys}, and the second round", (len(set(keys)), keys[4:]), (4, keys[:4]))
    await callers[1].close()
    await ended.wait(1)
    await asyncio.sleep(SILENCE_SECONDS)
    expect("the actors that have ended", ended.values("Walser-Key"), [keys[1]])


@scenario
async def placement(scene: Scene) -> None:
    """Actors stay with their worker when another one joins, and the new one gets new actors."""
    scene.declare("--keyed")
    old, caller = await scene.worker(echo), await scene.connect()
    expect("the replies", {await outcome(caller, f"{scene.name}.{it}", "x") for it in range(30)}, {"x"})
    new = await scene.worker(echo)
    expect("the later replies", {await outcome(caller, f"{scene.name}.{it}", "x") for it in range(90)}, {"x"})
    expect("the epochs of the old actors", old.values("Walser-Epoch")[30:60], old.values("Walser-Epoch")[:30])
    expect("whether the new worker has got actors", any(new.values("Walser-Key")), True)


@scenario
async def observers(scene: Scene) -> None:
    """A subscriber outside a queue group sees no calls, and is no worker."""
    subject = scene.declare("--keyed")
    observers, caller = [await scene.listen(it) for it in (subject, f"{scene.name}.>")], await scene.connect()
    expect("the outcome without a worker", await outcome(caller, subject), NO_RESPONDERS)
    expect("the typed outcome", await outcome(caller, subject, headers=TYPED), "error 503")
    await scene.worker(echo)
    expect("the outcome with one", await outcome(caller, subject, "x"), "x")
    await asyncio.sleep(SILENCE_SECONDS)
    expect("what the observers have seen", [it.bodies for it in observers], [[], []])


@scenario
async def one_answer(scene: Scene) -> None:
    """Only the first answer counts, and only on the connection that received the call."""
    subject = scene.declare("--keyed")
    worker, caller = await scene.worker(None), await scene.connect()
    replies = await scene.listen(caller.new_inbox(), on=caller)
    await caller.publish(subject, reply=replies.subscription.subject)
    call = await worker.wait(1)
    for node in range(3):
        scene.bare(node=node).ask(pub(call.reply, b"stranger"))
    for body in (b"first", b"second"):
        await answer(call, body)
    await replies.wait(1)
    await asyncio.sleep(SILENCE_SECONDS)
    expect("the replies", replies.bodies, ["first"])


@scenario
def activation(scene: Scene) -> None:
    """Notices frame the calls of an epoch. `Walser-Deactivate` ends it, and later epochs are greater as text."""
    subject = scene.declare("--keyed")
    worker, caller, last = scene.bare("SUB $ACTOR.> 1", f"SUB {scene.name}.* q 2"), scene.bare(), ""
    caller.do(*[pub(subject)] * 40)
    for _ in range(20):
        actor = notice(worker, "$ACTOR.activated")
        expect("the actor", (actor["Service"], actor["Key"]), (f"{scene.name}.*", "a"))
        expect(f"whether epoch {actor['Epoch']} is greater than {last}", actor["Epoch"] > last, True)
        last = actor["Epoch"]
        for block in (b"", b"NATS/1.0\r\nWalser-Deactivate: true\r\n\r\n"):
            call = worker.message()
            expect("the call", (call.words[1], call.headers.get("Walser-Epoch")), (subject, last))
            worker.send(pub(call.words[3], block=block))
        expect("the actor that ends", notice(worker, "$ACTOR.deactivated"), actor)


@scenario
async def idle(scene: Scene) -> None:
    """An idle actor ends, but not during a call. The next call begins a new epoch."""
    subject = scene.declare("--keyed --idle 500ms")
    worker, caller = await scene.worker(None), await scene.connect()
    ended = await scene.listen("$ACTOR.deactivated", on=worker.connection)
    await caller.publish(subject)
    call = await worker.wait(1)
    await asyncio.sleep(1.5)
    expect("the notices during the call", ended.values("Walser-Key"), [])
    await answer(call)
    expect("the epoch that ends", header(await ended.wait(1), "Walser-Epoch"), header(call, "Walser-Epoch"))
    await caller.publish(subject)
    await worker.wait(2)
    first, second = worker.values("Walser-Epoch")
    expect(f"whether epoch {second} is greater than {first}", second > first, True)


@scenario
async def silent_timeout(scene: Scene) -> None:
    """If a worker takes longer than `--timeout`, the caller gets no answer, and the actor goes on."""
    subject = scene.declare("--keyed --timeout 1s")
    worker, caller = await scene.worker(unless_told_to_hang), await scene.connect()
    expect("the outcome", await outcome(caller, subject, "hang", seconds=2.5), SILENCE)
    expect("the next outcome", await outcome(caller, subject, "x"), "x")
    expect("the calls, and their different epochs", (worker.bodies, len(set(worker.values("Walser-Epoch")))), (["hang", "x"], 2))


@scenario
async def long_wait(scene: Scene) -> None:
    """A call that waits longer than `--timeout` gets "no responders", and does not run."""
    async def slowly(call: Msg) -> None:
        await asyncio.sleep(0.5)
        await echo(call)

    subject = scene.declare("--keyed --timeout 2s")
    worker, caller = await scene.worker(slowly), await scene.connect()
    found = await asyncio.gather(*(outcome(caller, subject, str(it), seconds=8) for it in range(12)))
    await asyncio.sleep(SILENCE_SECONDS)
    ran = len(worker.messages)
    expect("the outcomes", found, worker.bodies + [NO_RESPONDERS] * max(12 - ran, 1))


@scenario
async def full_mailbox(scene: Scene) -> None:
    """Calls beyond `--mailbox` get "no responders" or a typed 503, and do not run."""
    async def when_released(call: Msg) -> None:
        await release.wait()
        await echo(call)

    subject, release = scene.declare("--keyed --mailbox 4"), asyncio.Event()
    worker, caller = await scene.worker(when_released), await scene.connect()
    await caller.publish(subject, b"running")
    await worker.wait(1)
    waiting = asyncio.gather(*(outcome(caller, subject, str(it)) for it in range(4)))
    refused = await asyncio.gather(outcome(caller, subject, "x"), outcome(caller, subject, "y", TYPED))
    expect("the calls beyond the mailbox", refused, [NO_RESPONDERS, "error 503"])
    release.set()
    expect("the calls in the mailbox", await waiting, list("0123"))
    expect("a later call", await outcome(caller, subject, "z"), "z")
    expect("the calls that have run", worker.bodies, ["running", *"0123z"])


@scenario
async def leaving_worker(scene: Scene) -> None:
    """A worker that unsubscribes may still answer its call. The waiting calls then go to another worker."""
    subject = scene.declare("--keyed")
    old, caller = await scene.worker(None), await scene.connect()
    replies = asyncio.gather(*(outcome(caller, subject, str(it)) for it in range(5)))
    call, new = await old.wait(1), await scene.worker(echo)
    await old.subscription.unsubscribe()
    await flush(old.connection)
    await asyncio.sleep(SILENCE_SECONDS)
    expect("the new worker's calls while the old one works", new.bodies, [])
    await echo(call)
    expect("the replies", await replies, list("01234"))
    expect("the new worker's calls", new.bodies, list("1234"))


@scenario
async def key_size(scene: Scene) -> None:
    """A key may have 256 bytes. A call with a longer one does not run."""
    scene.declare("--keyed")
    await scene.worker(echo)
    caller = await scene.connect()
    expect("the outcomes", [await outcome(caller, f"{scene.name}.{'k' * it}", "x") for it in (256, 257)], ["x", "error 400"])


@scenario
async def callbacks(scene: Scene) -> None:
    """A worker calls the inbox in `Walser-Callback` before it answers, with and without a declaration."""
    async def ask_back(call: Msg) -> None:
        inbox = header(call, "Walser-Callback") or "missing"
        await answer(call, " ".join([await outcome(worker.connection, inbox, it) for it in ("one", "two")]).encode())

    subject = scene.declare("--keyed")
    worker, caller = await scene.worker(ask_back), await scene.connect()
    inbox = caller.new_inbox()
    await scene.listen(inbox, lambda call: answer(call, call.data.upper()), on=caller)
    for target in (subject, f"{scene.name}.not.declared"):
        expect(f"the reply of {target}", await outcome(caller, target, headers={"Walser-Callback": inbox}), "ONE TWO")


@scenario
async def declarations(scene: Scene) -> None:
    """Bad and overlapping patterns are refused. Declaring again changes the options, and deleting makes the subjects plain."""
    name, subject = scene.name, scene.declare("--keyed")
    for line in (f"*.{name} --keyed", "> --serial", f"{name}.> --serial", f"{name}.a --every 1s", f"{name}-2.a --keyed",
                 f"{name}-2..a --serial", f"{name}-2.* --keyed --serial", f"{name}-2.* --keyed --every 1s", f"{name}-2.*"):
        done = scene.lab.run("service", "declare", *line.split())
        expect(f"whether `{line}` fails with a reason", bool(done.returncode and done.stderr.strip()), True)
    worker, caller = await scene.worker(unless_told_to_hang), await scene.connect()
    scene.declare("--keyed --timeout 1s")
    expect("the outcome with the new timeout", await outcome(caller, subject, "hang", TYPED, 15), "error 504")
    scene.delete()
    observer = await scene.listen(subject)
    expect("the outcome after the deletion", await outcome(caller, subject, "x"), "x")
    await eventually("the observer's message", lambda: observer.messages)
    expect("the keys", worker.values("Walser-Key"), ["a", ""])


@scenario
async def no_worker_for_all_subjects(scene: Scene) -> None:
    """A queue group on all subjects, as a logger has, gets no actors."""
    subject = scene.declare("--keyed")
    logger = await scene.listen(f"*.{subject.partition('.')[2]}", queue="audit")
    expect("the outcome", await outcome(logger.connection, subject), NO_RESPONDERS)
