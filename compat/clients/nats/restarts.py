"""Scenarios that start nodes of their own: what survives a restart, and settings."""

import asyncio
import json
import subprocess
import time
from base64 import b64encode, urlsafe_b64encode
from collections.abc import Callable

from clients.nats import limits
from clients.nats.bound import bind
from clients.nats.durable import DURABLE, obey
from clients.nats.rights import REFUSED
from clients.nats.scene import NO_RESPONDERS, Scene, count, echo, header, insist, outcome, scenario
from clients.nats.wire import pub
from harness import brokers
from harness.lab import expect, until


async def restart(scene: Scene, end: Callable[[], None]) -> None:
    """Ends all nodes this way, and starts them again."""
    for connection in scene.connections:
        await connection.close()
    end()
    for node in scene.lab.nodes:
        node.spawn()
    until("the ports", lambda: all(map(brokers.listening, scene.lab.all_ports)))
    scene.lab.brokers.settle()


@scenario
async def surviving_state(scene: Scene) -> None:
    """Declarations, states and stored replies survive a kill and a stop of all nodes. Epochs grow."""
    scene.lab.start()
    scene.declare(DURABLE)
    keys, epochs = [f"{scene.name}.{it}" for it in range(20)], []
    for total, end in enumerate((scene.lab.brokers.kill, scene.lab.brokers.stop, None), 1):
        worker, caller = await scene.worker(count), await scene.connect()
        for call in range(1, total + 1):
            found = await asyncio.gather(*(insist(caller, it, "1", str(call)) for it in keys))
            expect(f"the replies to call {call} in life {total}", found, [str(call)] * len(keys))
        expect("the calls that have run", {header(it, "Nats-Msg-Id") for it in worker.messages}, {str(total)})
        epochs.append(next(header(it, "Walser-Epoch") or "" for it in worker.messages if it.subject == keys[0]))
        if end:
            await restart(scene, end)
    expect("the epochs", epochs, sorted(set(epochs)))


@scenario
async def surviving_reminders(scene: Scene) -> None:
    """A reminder survives a kill of all nodes, and comes without another call. An answered or cancelled one stays away."""
    scene.lab.start()
    subject = scene.declare(DURABLE)
    worker, caller = await scene.worker(obey), await scene.connect()
    await outcome(caller, subject, "Remind=answered 1,cancelled 3000")
    await worker.wait(2)
    expect("the reply", await outcome(caller, subject, "Set-State=MQ==\nRemind=tea 4000,cancelled -"), "ok")
    await restart(scene, scene.lab.brokers.kill)
    worker = await scene.worker(obey)
    call = await worker.wait(1)
    await asyncio.sleep(1)
    expect("the reminders", worker.values("Walser-Reminder"), ["tea"])
    expect("the subject and the state", (call.subject, header(call, "Walser-State")), (subject, "MQ=="))


@scenario
async def state_setting(scene: Scene) -> None:
    """Beyond `service.max.state.bytes`, an answer is refused with 507. Removing a state makes room."""
    scene.lab.start({"service.max.state.bytes": str(1 << 20)})
    scene.declare(DURABLE)
    await scene.worker(obey)
    caller, body = await scene.connect(), f"Set-State={b64encode(bytes(8000)).decode()}"
    found = {key: await outcome(caller, key, body) for key in (f"{scene.name}.{it}" for it in range(200))}
    expect("the outcomes", set(found.values()), {"ok", "error 507"})
    stored = [key for key, it in found.items() if it == "ok"]
    expect(f"whether {len(stored)} states fit into the limit", len(stored) * 8000 <= 1 << 20, True)
    expect("the removals", {await outcome(caller, it, "Set-State=-") for it in stored}, {"ok"})
    expect("an answer that was refused", await outcome(caller, next(it for it in found if it not in stored), body), "ok")


@scenario
async def actors_setting(scene: Scene) -> None:
    """Beyond `service.max.actors`, a call for a new actor gets "no responders". The live actors go on."""
    scene.lab.start({"service.max.actors": "1000"})
    scene.declare("--keyed")
    await scene.worker(echo)
    caller, keys = await scene.connect(), [f"{scene.name}.{it}" for it in range(1200)]
    found = await asyncio.gather(*(outcome(caller, it, "x") for it in keys))
    expect("the outcomes, and whether the actors fit", (set(found), found.count("x") <= 1000), ({"x", NO_RESPONDERS}, True))
    expect("the first actor's reply", await outcome(caller, keys[0], "x"), "x")


@scenario
def slow_event_reader(scene: Scene) -> None:
    """A subscriber of stored events that falls behind by more than the limit on unsent bytes stays, and misses nothing."""
    scene.lab.start({"nats.max.pending.bytes": str(limits.PENDING_MAX)})
    subject = bind(scene)
    inbox, numbers = f"_INBOX.{scene.name}", list[int]()
    reader, writer = scene.bare(f"SUB {subject} 1"), scene.bare(f"SUB {inbox} 1")
    for first in range(0, limits.FLOOD, 20):
        # Each round takes some bytes, because a connection that takes none ends.
        writer.send(*(pub(subject, (b"%d" % it).ljust(limits.PAYLOAD_MAX), inbox) for it in range(first, first + 20)))
        expect("the confirmations", [b'"offset"' in writer.message().body for _ in range(20)], [True] * 20)
        numbers.append(int(reader.message().body))
    numbers += [int(reader.message().body) for _ in range(limits.FLOOD - len(numbers))]
    expect("the messages", numbers, list(range(limits.FLOOD)))


@scenario
def bearer_tokens(scene: Scene) -> None:
    """`auth_token` takes a token of the broker's issuer, but none that has expired or has another signature."""
    def text(raw: bytes) -> bytes:
        return urlsafe_b64encode(raw).rstrip(b"=")

    key, keys = scene.lab.work / "issuer.pem", scene.lab.work / "keys.json"
    subprocess.run(["openssl", "genrsa", "-out", key, "2048"], check=True, capture_output=True)
    modulus = subprocess.check_output(["openssl", "rsa", "-noout", "-modulus", "-in", key], text=True).removeprefix("Modulus=")
    keys.write_text(json.dumps({"keys": [{"kid": "k", "kty": "RSA", "e": "AQAB", "n": text(bytes.fromhex(modulus)).decode()}]}))
    oauth = {"jwks.endpoint.url": keys.as_uri(), "expected.issuer": "issuer", "expected.audience": "nats"}
    for node in scene.lab.nodes:
        node.settings |= {f"sasl.oauthbearer.{name}": value for name, value in oauth.items()} | {"super.users": "User:admin"}
    scene.lab.start_secured()
    for seconds, tampering, wanted in ((600, b"", []), (-600, b"", REFUSED), (600, b"x", REFUSED)):
        claims = json.dumps({"iss": "issuer", "aud": "nats", "sub": "admin", "exp": int(time.time()) + seconds})
        head = text(b'{"alg": "RS256", "kid": "k"}') + b"." + text(claims.encode())
        signature = subprocess.check_output(["openssl", "dgst", "-sha256", "-sign", key], input=head + tampering)
        client = scene.dial()
        client.secure(scene.tls())
        client.hello(auth_token=(head + b"." + text(signature)).decode())
        found = [client.read().line, client.read().line] if wanted else client.ask(f"SUB {scene.name} 1")
        expect(f"the answer to a token for {seconds} s{' with another signature' * len(tampering)}", found, wanted)
