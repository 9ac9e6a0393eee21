"""TLS, logins, ACLs, private replies and quotas, on nodes that are secured."""

import asyncio
import time
from base64 import b64encode
from contextlib import closing

from nats.aio.client import Client as Connection
from nats.aio.msg import Msg

from clients.nats import calling
from clients.nats.durable import DURABLE
from clients.nats.scene import CODE, NO_RESPONDERS, Scene, answer, count, echo, eventually, header, outcome, scenario
from clients.nats.timed import EVERY, until_quiet
from clients.nats.wire import CLOSED, Client, pub
from harness.lab import PASSWORD, PATIENCE_SECONDS, expect

WORKER = ["allow --action=read,alter --subject @.>", "allow --read --group workers"]
REFUSED = ["-ERR 'Authorization Violation'", CLOSED]


def user(scene: Scene, name: str, *rules: str) -> str:
    """Creates a user whose name begins with the scene's. In a rule, `@` stands for the scene's name."""
    name = f"{scene.name}-{name}"
    scene.lab.walser("user", "create", name, "--password-stdin", stdin=PASSWORD)
    grant(scene, name, *rules)
    return name


def grant(scene: Scene, name: str, *rules: str) -> None:
    """Adds rules such as `allow --read --subject @.>`."""
    for rule in rules:
        verb, *options = rule.replace("@", scene.name).split()
        scene.lab.walser("acl", verb, name, *options)
    scene.spread()


async def connect(scene: Scene, name: str) -> Connection:
    """Logs in with nats-py."""
    return await scene.connect(tls=scene.tls(), user=name, password=PASSWORD)


def may(client: Client, action: str, subject: str, queue: str = "") -> bool:
    """Tries `Publish` or `Subscription`. A refusal has to have the text that clients survive."""
    lines = client.ask(pub(subject)) if action == "Publish" else client.ask(f"SUB {subject} {queue} tried", "UNSUB tried")
    text = f"-ERR 'Permissions Violation for {action} to \"{subject}\""
    expect(f"the answer to the {action} to {subject}", [it[:len(text)] for it in lines], [text] * bool(lines))
    return not lines


@scenario
def logins(scene: Scene) -> None:
    """A wrong password, an unknown user, a bad token and a command before the login get `Authorization Violation`."""
    info = scene.login("admin").infos[0]
    expect("tls_required and auth_required", (info.get("tls_required"), info.get("auth_required")), (True, True))
    for options in ({"user": "admin", "pass": "wrong"}, {"user": "unknown", "pass": PASSWORD}, {"auth_token": "wrong"}, {}, None):
        client = scene.dial()
        client.secure(scene.tls())
        if options is None:
            client.send("SUB > 1")
        else:
            client.hello(**options)
        expect(f"the answer to {options}", [client.read().line, client.read().line], REFUSED)


@scenario
def without_tls(scene: Scene) -> None:
    """A client that skips TLS is not served."""
    client = scene.dial()
    client.hello(user="admin", **{"pass": PASSWORD})
    expect("the last answer", client.ask()[-1:], [CLOSED])


@scenario
def login_deadline(scene: Scene) -> None:
    """A client that does not log in gets `Authentication Timeout`."""
    client = scene.dial()
    client.secure(scene.tls())
    expect("the lines", [client.read().line, client.read().line], ["-ERR 'Authentication Timeout'", CLOSED])


@scenario
def subject_rules(scene: Scene) -> None:
    """Rules allow publishing and subscribing apart. One rule has to cover a subscription, and `%u` is the user's name."""
    ada = user(
        scene, "ada", "allow --write --subject @.orders.>", "allow --read --subject @.news.%u.*", "allow --read --subject @.a.*"
    )
    client = scene.login(ada)
    for action, allowed, refused in (
        ("Publish", "orders.a orders.a.b", f"orders news.{ada}.a other"),
        ("Subscription", f"news.{ada}.a news.{ada}.* a.*", f"orders.a news.bob.a news.*.a news.{ada}.> a.> >"),
    ):
        found = [it for it in f"{allowed} {refused}".split() if may(client, action, f"{scene.name}.{it}")]
        expect(f"what is allowed as {action}", found, allowed.split())
    expect("whether `>` and `$SRV.>` are allowed", [may(client, "Subscription", it) for it in (">", "$SRV.>")], [False, False])
    reader = scene.login("admin")
    reader.do(f"SUB {scene.name}.> 1")
    client.ask(pub(f"{scene.name}.other", b"refused"), pub(f"{scene.name}.orders.a", b"end"))
    expect("the refused messages that have arrived", reader.bodies(), [])


@scenario
def denials(scene: Scene) -> None:
    """A rule that denies some subjects holds their messages back. A new rule applies to open subscriptions."""
    ada = user(scene, "ada", "allow --read --subject @.>", "deny --read --subject @.secret.*")
    reader, writer = scene.login(ada), scene.login("admin")
    reader.do(f"SUB {scene.name}.> 1")
    expect("whether a denied subject is allowed", may(reader, "Subscription", f"{scene.name}.secret.a"), False)
    for wanted in (["open"], []):
        writer.do(pub(f"{scene.name}.secret.a", b"secret"), pub(f"{scene.name}.open", b"open"), pub(f"{scene.name}.z", b"end"))
        expect("the messages", reader.bodies(), wanted)
        grant(scene, ada, "deny --read --subject @.open")


@scenario
def group_rules(scene: Scene) -> None:
    """A member of a queue group needs `--read` on the group. A rule about all topics covers all subjects."""
    clerk = scene.login(user(scene, "clerk", "allow --read --subject @.> --group clerks"))
    expect(
        "the groups clerks and others",
        [may(clerk, "Subscription", f"{scene.name}.a", it) for it in ("clerks", "others")],
        [True, False],
    )
    writer = scene.login(user(scene, "writer", "allow --write --topic *"))
    expect("publishing and subscribing", [may(writer, it, scene.name) for it in ("Publish", "Subscription")], [True, False])


@scenario
def private_replies(scene: Scene) -> None:
    """Replies need no rule. Another user can neither read an inbox nor write to it unasked, also while its owner reconnects."""
    name, inbox = scene.name, f"_INBOX.{scene.name}"
    ada = user(scene, "ada", "allow --write --subject @")
    caller, worker = scene.login(ada, 0), scene.login(user(scene, "bob", "allow --read --subject @"), 1)
    eve = user(scene, "eve", "allow --read --subject >")
    spies = [scene.login(eve, it) for it in range(3)]
    caller.do(f"SUB {inbox}.* 1")
    worker.do(f"SUB {name} 1")
    for spy in spies:
        spy.ask(f"SUB {inbox}.* 1", f"SUB {inbox}.1 2", "SUB _INBOX.> 3", f"SUB *.{name}.* 4")
        spy.ask(pub(f"{inbox}.1", b"forged"))
    caller.send(pub(name, reply=f"{inbox}.1"))
    worker.do(pub(worker.message().words[3], b"secret"))
    expect("the caller's first message", caller.message().body, b"secret")
    expect("what the other user gets", [it.poll() for it in spies], [None] * 3)
    scene.login(ada, 2).do(f"SUB {inbox}.2 1", "UNSUB 1")
    expect("whether an inbox with another prefix is allowed", may(caller, "Subscription", f"_OTHER.{name}"), False)
    caller.do("UNSUB 1")
    expect("whether the inbox is allowed to another user", may(worker, "Subscription", f"{inbox}.*"), False)
    expect("whether it is allowed to its owner", may(scene.login(ada, 1), "Subscription", f"{inbox}.*"), True)


@scenario
def reply_subjects(scene: Scene) -> None:
    """A request cannot send its responder to the broker's own subjects, or to a service that the requester may not call."""
    actor = scene.declare("--keyed")
    eve = scene.login(user(scene, "eve", "allow --write --subject @"))
    for reply in ("_CALL.1.0.0000000000-1", "$WALSER.DECLARE", actor):
        refusal = f"-ERR 'Permissions Violation for Publish with Reply of \"{reply}\"'"
        expect(f"the answer to the reply {reply}", eve.ask(pub(scene.name, reply=reply)), [refusal])


@scenario
async def worker_rights(scene: Scene) -> None:
    """A user who may read and call a service is no worker of it."""
    subject = scene.declare(DURABLE)
    name = user(scene, "eve", "allow --read --write --subject @.> --group workers")
    eve = scene.login(name)
    expect("whether she may join on the pattern", may(eve, "Subscription", f"{scene.name}.*", "workers"), False)
    eve.do(f"SUB {scene.name}.> workers 1")
    expect("the outcome with her wider subscription", await outcome(await connect(scene, name), subject, "1"), NO_RESPONDERS)


@scenario
async def actor_rights(scene: Scene) -> None:
    """Over TLS, a call names its user. Each user has its own ids, and a call without `--write` does not run."""
    subject = scene.declare(DURABLE)
    worker = await scene.worker(count, await connect(scene, user(scene, "worker", *WORKER)))
    names = [user(scene, it, "allow --write --subject @.*") for it in ("ada", "bob")]
    expect("whether a stranger may call", may(scene.login(user(scene, "eve")), "Publish", subject), False)
    callers = [await connect(scene, it) for it in names]
    found = [await outcome(it, subject, "1", {"Nats-Msg-Id": "1", "Walser-Principal": "User:admin"}) for it in callers * 2]
    expect("the sums", found, list("1212"))
    expect("the callers", worker.values("Walser-Principal"), [f"User:{it}" for it in names])


@scenario
async def callback_rights(scene: Scene) -> None:
    """A worker may call the inbox in `Walser-Callback` without a rule."""
    async def ask_back(call: Msg) -> None:
        await answer(call, (await outcome(host, header(call, "Walser-Callback") or "missing", "x")).encode())

    subject = scene.declare("--keyed")
    host = await connect(scene, user(scene, "worker", *WORKER))
    caller = await connect(scene, user(scene, "ada", "allow --write --subject @.>"))
    await scene.worker(ask_back, host)
    for target in (subject, f"{scene.name}.not.declared"):
        inbox = await scene.listen(caller.new_inbox(), echo, on=caller)
        expect(
            f"the reply of {target}", await outcome(caller, target, headers={"Walser-Callback": inbox.subscription.subject}), "x"
        )


@scenario
async def timed_rights(scene: Scene) -> None:
    """Only a worker with `read` and `alter` computes pushes."""
    subject = scene.declare(EVERY)
    names = [
        user(scene, name, f"allow {it} --subject @.>", "allow --read --group workers")
        for name, it in (("eve", "--read --write"), ("bob", "--action=read,alter"))
    ]
    eve = scene.login(names[0])
    eve.ask(f"SUB {scene.name}.> workers 1")
    reader = await scene.listen(subject, on=await connect(scene, user(scene, "ada", "allow --read --subject @.>")))
    if (call := eve.poll()) and len(call.words) > 4 + call.line.startswith("H"):
        eve.ask(pub(call.words[3], b"forged"))
    eve.close()
    expect("the code without such a worker", header(await reader.wait(1), CODE) in ("503", "504") or reader.bodies, True)
    await scene.worker(lambda call: answer(call, b"price"), await connect(scene, names[1]))
    await eventually("a value", lambda: "price" in reader.bodies)


@scenario
async def topic_rights(scene: Scene) -> None:
    """A rule about a bound topic counts as one about its subjects."""
    subject = scene.declare(f"--topic {scene.name}", ">")
    reader = await scene.listen(f"{scene.name}.>", on=await connect(scene, user(scene, "reader", "allow --read --topic @")))
    writer = await connect(scene, user(scene, "writer", "allow --write --topic @"))
    stranger = scene.login(user(scene, "eve"))
    expect("what a stranger may do", [may(stranger, it, subject) for it in ("Publish", "Subscription")], [False, False])
    expect("the sequence number", (await writer.jetstream().publish(subject, b"bid", PATIENCE_SECONDS)).seq, 1)
    expect("the message", (await reader.wait(1)).data, b"bid")


@scenario
def declaring_rights(scene: Scene) -> None:
    """Declaring and deleting need `alter` on the cluster."""
    def codes(name: str) -> list[bool]:
        lines = (["declare", f"{scene.name}.*", "--keyed"], ["delete", f"{scene.name}.*"])
        return [scene.lab.run("service", *it, f"--user={name}").returncode == 0 for it in lines]

    scene.declare("--keyed")
    expect("the successes with describe", codes(user(scene, "ada", "allow --action=describe --cluster")), [False, False])
    expect("the successes with alter", codes(user(scene, "bob", "allow --action=alter --cluster")), [True, True])


@scenario
def timer_limit(scene: Scene) -> None:
    """A user starts at most 1,000 timers at a node. Ending one makes room."""
    def ticks(*subjects: str) -> set[str]:
        """The subjects that get a push, up to the second push on the last one."""
        seen: list[str] = []
        while seen.count(f"{scene.name}.{subjects[-1]}") < 2:
            if (frame := client.read()).line.startswith(("MSG", "HMSG")):
                seen.append(frame.words[1])
            expect("whether the connection has ended", frame.line == CLOSED, False)
        return {it for it in subjects if f"{scene.name}.{it}" in seen}

    scene.declare("--every 2s")
    client = scene.login(user(scene, "ada", "allow --read --subject @.>"))
    client.send(*(f"SUB {scene.name}.{it} {it}" for it in range(1001)))
    expect("the last subjects that get pushes", ticks("1000", "999"), {"999"})
    client.send("UNSUB 0", f"SUB {scene.name}.later later")
    ticks("later")


@scenario
async def timer_rights(scene: Scene) -> None:
    """A timer runs only while one of its subscribers may read it, at whichever node."""
    async def tick(call: Msg) -> None:
        await answer(call, b"price")

    subject = scene.declare(EVERY)
    worker = await scene.worker(tick, await connect(scene, "admin"))
    eve, ada = (user(scene, it, "allow --read --subject @.>") for it in ("eve", "ada"))
    denied = [await scene.listen(subject, on=await connect(scene, eve)) for _ in range(3)]
    await denied[0].wait(1)
    grant(scene, eve, "deny --read --subject @.>")
    await until_quiet(worker)
    for _ in range(3):
        reader = await scene.listen(subject, on=(connection := await connect(scene, ada)))
        await reader.wait(3)
        await connection.close()
        await until_quiet(worker)
    await (await scene.listen(subject, on=await connect(scene, ada))).wait(1)
    scene.lab.walser("user", "delete", "--yes", ada)
    await until_quiet(worker)
    before = len(denied[0].messages)
    scene.lab.walser("acl", "remove", eve)
    grant(scene, eve, "allow --read --subject @.>")
    await eventually("pushes after the denial", lambda: len(denied[0].messages) > before)


@scenario
async def http_rights(scene: Scene) -> None:
    """A call or a subscription through HTTP needs a login and the same rules."""
    def status(name: str, path: str, body: str | None) -> int:
        login = {"Authorization": f"Basic {b64encode(f'{name}:{PASSWORD}'.encode()).decode()}"} if name else {}
        with closing(calling.send(scene, path, body, login)) as response:
            return response.status

    subject = scene.declare("--keyed")
    worker = await scene.worker(echo, await connect(scene, "admin"))
    names = ["", user(scene, "eve"), user(scene, "ada", "allow --read --write --subject @.>")]
    for path, body in ((f"call/{subject}", "1"), (f"subscribe/{scene.name}.not.declared", None)):
        expect(f"the statuses of {path}", [await asyncio.to_thread(status, it, path, body) for it in names], [401, 403, 200])
    expect("the callers", worker.values("Walser-Principal"), [f"User:{names[-1]}"])


@scenario
def listing_rights(scene: Scene) -> None:
    """Listing the services needs `describe` on the cluster."""
    names = [user(scene, "eve"), user(scene, "ada", "allow --action=describe --cluster")]
    expect("the successes", [scene.lab.run("service", "list", f"--user={it}").returncode == 0 for it in names], [False, True])


@scenario
def quotas(scene: Scene) -> None:
    """A publisher and a subscriber above their quotas are slowed down, and lose nothing."""
    for kind in ("produce", "consume"):
        name, subject = user(scene, kind, "allow --read --write --subject @.>"), f"{scene.name}.{kind}"
        scene.lab.walser("quota", "set", name, f"--{kind}=100kB/s")
        scene.spread()
        writer, reader = (scene.login(it) for it in ((name, "admin") if kind == "produce" else ("admin", name)))
        reader.do(f"SUB {subject} 1")
        began = time.monotonic()
        for number in range(40):
            writer.send(pub(subject, (b"%d" % number).ljust(10_000)))
            expect("the message", int(reader.message().body), number)
        seconds = time.monotonic() - began
        expect(f"whether 400 kB at 100 kB/s to {kind} took at least 2 s ({seconds:.1f})", seconds >= 2, True)
