"""Bad frames, logins, rights and quotas."""

import random
import socket
import struct
import time
import zlib
from contextlib import suppress
from typing import Any

from clients.remoting import frames
from clients.remoting.bridge import Refused, now_ms
from clients.remoting.frames import frame, request
from clients.remoting.scene import JAVA, SILENCE_SECONDS, Scene, numbered, refusal, scenario, until
from harness.lab import expect


def bad_requests(topic: str) -> dict[str, bytes]:
    """Whole frames that the broker has to refuse, with an error or by closing the connection."""
    def send(body: bytes = b"bad", **changes: object) -> bytes:
        return request(frames.SEND, frames.send_fields(topic) | changes, body)

    return {
        "a length of 2 GiB": struct.pack(">II", 2**31 - 1, 2) + b"{}",
        "a negative length": b"\xff" * 16,
        "a length of 0": bytes(16),
        "a header longer than its frame": struct.pack(">II", 8, 5000) + b"{}{}",
        "an unknown encoding": frame(b"{}", encoding=9),
        "a header that is not JSON": frame(b"\xff\xfe{"),
        "deeply nested JSON": frame(b'{"extFields":' + b"[" * 200_000),
        "a short binary header": frame(b"\0\x69\0", encoding=1),
        "a remark longer than its header": frame(struct.pack(">HBHIII", 105, 0, 1, 1, 0, 2**31 - 1), encoding=1),
        "an unknown request": request(29_999, {}),
        "a send without fields": request(frames.SEND, {}, b"bad"),
        "a queue that is no number": send(queueId="many"),
        "a topic with a slash": send(topic="../bad"),
        "a body of 5 MiB": send(bytes(5 << 20)),
        "a body that is not zlib": send(sysFlag=1),
        "a body that unpacks to 64 MiB": send(zlib.compress(bytes(64 << 20)), sysFlag=1),
        "a batch with a wrong length": send(struct.pack(">IQII", 24, 0, 0, 2**31 - 1) + b"bad!", batch="true"),
        "a heartbeat that is not JSON": request(34, {}, b"{{{"),
        "a lock without a body": request(frames.LOCK, {}),
    }


@scenario(clients=("java5",), on_peer=False)
def bad_frames(scene: Scene) -> None:
    """Malformed, oversized, random and unfinished frames store nothing, and other clients go on."""
    def verdict(data: bytes) -> str:
        with frames.connect(scene.servers()) as connection:
            try:
                connection.sendall(data)
                return "accepted" if frames.read(connection).code == frames.OK else ""
            except TimeoutError:
                return "neither answered nor closed"
            except ConnectionError:
                return ""

    consumer, producer, chance, faults = scene.consumer(), scene.producer(), random.Random(1), {}
    for _ in range(20):
        scene.cleanup.enter_context(frames.connect(scene.servers())).sendall(struct.pack(">II", 15 << 20, 100) + b"{")
    cases = bad_requests(scene.name)
    for name, data in cases.items():
        if fault := verdict(data):
            faults[name] = fault
        producer.send(name)
    for _ in range(200):
        noise = bytearray(request(frames.ROUTE, {"topic": scene.name}))
        noise[chance.randrange(len(noise))] = chance.randrange(256)
        with frames.connect(scene.servers()) as connection, suppress(OSError):
            connection.sendall(noise + chance.randbytes(chance.randrange(40)))
            connection.shutdown(socket.SHUT_WR)
    producer.send("after the noise")
    expect("bad frames", faults, {})
    consumer.gets([*cases, "after the noise"])


def login(scene: Scene, role: str = "app", **rights: str) -> dict[str, Any]:
    """The settings of a client for a new user, who may read and write unless there are `rights`."""
    user, secret = scene.site.user(f"{scene.name}-{role}", **rights or {"writes": scene.name, "reads": scene.name})
    return {"user": user, "secret": secret}


def round_trip(scene: Scene, tls: bool) -> None:
    """Sends and consumes with a login that has only the rights that the guide names. One message is retried."""
    settings: dict[str, Any] = login(scene) | {"tls": tls}
    producer = scene.producer(**settings)
    # The first handshakes of two JVMs can outlast a send's timeout.
    producer.insists("first")
    bodies = producer.spread("signed")
    producer.send(*(batch := numbered("batch", 3)), mode="batch")
    producer.send("flaky")
    consumer = scene.consumer(answer=lambda it: "again" if it.body == "flaky" and not it.retries else "done", **settings)
    consumer.awaits([*bodies, *batch, "flaky", "flaky"])
    consumer.stop()
    scene.consumer("ordered", **settings).awaits(producer.spread("ordered"))


@scenario("secured", is_slow=True)
def signed(scene: Scene) -> None:
    """Signed sends, batches, pulls, retries and locks need only Write and Read."""
    round_trip(scene, tls=False)


@scenario("secured", clients=(*JAVA, "spring"), is_slow=True)
def tls(scene: Scene) -> None:
    """The same over TLS, which this release of the Go client lacks."""
    round_trip(scene, tls=True)


@scenario("secured")
def rights(scene: Scene) -> None:
    """A reader cannot send. A writer cannot consume, and neither can a reader in another group."""
    writer, reader = login(scene, "writer", writes=scene.name), login(scene, "reader", reads=scene.name)
    bodies = scene.producer(**writer).spread("allowed")
    refusal("a send without Write", lambda: scene.producer(**reader).send("denied"))
    denied = []
    for settings in (reader | {"group": f"{scene.name}-other"}, writer | {"broadcast": True}):
        with suppress(Refused):
            denied.append(scene.consumer(**settings))
    scene.consumer(**reader).gets(bodies)
    time.sleep(SILENCE_SECONDS)
    expect("messages without Read", [it.bodies() for it in denied if it.got], [])


@scenario("strangers")
def wrong_key(scene: Scene) -> None:
    """Sends with a wrong key, an unknown user or no signature are refused."""
    valid = login(scene)
    consumer, producer = scene.consumer(**valid), scene.producer(**valid)
    consumer.awaits(bodies := producer.spread("before"))
    for change in ({"secret": valid["secret"][::-1]}, {"user": "nobody"}, {"user": "", "secret": ""}):
        stranger = scene.producer(**valid | change)
        expect(f"whether a send with {change} succeeds", stranger.tries("denied"), False)
        stranger.stop()
    consumer.gets(bodies + producer.spread("after"))


@scenario("secured", clients=("java5",), on_peer=False)
def forged(scene: Scene) -> None:
    """A request that was changed after signing is refused, and so is the key of a deleted user."""
    def code(data: bytes) -> int:
        with frames.connect(scene.site.brokers[-1]) as connection:
            connection.sendall(data)
            return frames.read(connection).code

    keys = scene.site.user(scene.name, writes=scene.name)
    data = request(frames.SEND, frames.send_fields(scene.name), b"pay 10", keys)
    expect("the code of the signed send", code(data), frames.OK)
    expect("whether another body is accepted", code(data.replace(b"pay 10", b"pay 99")) == frames.OK, False)
    scene.walser.lab.walser("user", "delete", "--yes", scene.name)
    until("the end of the login", lambda: code(data) != frames.OK)


@scenario("secured", clients=("java5", "go"), on_peer=False, is_slow=True)
def quotas(scene: Scene) -> None:
    """Byte quotas slow a producer and a consumer down, and lose nothing."""
    free, writer, reader = (login(scene, role) for role in ("free", "writer", "reader"))
    scene.walser.lab.walser("quota", "set", writer["user"], "--produce", "20KB/s")
    scene.walser.lab.walser("quota", "set", reader["user"], "--consume", "20KB/s")
    # 400 KB, in bodies that the clients do not compress. A quota allows a burst of about ten seconds.
    bodies = [it.ljust(4000, "x") for it in numbered("quota", 100)]
    producer, began = scene.producer(**writer), now_ms()
    for body in bodies:
        producer.insists(body)
    expect(f"whether sending took 5 seconds ({now_ms() - began} ms)", now_ms() - began > 5000, True)
    consumer = scene.consumer(**reader)
    consumer.awaits(bodies)
    consumer.awaits(scene.producer(**free).spread("more"))
    span_ms = consumer.got[-1].at_ms - consumer.got[0].at_ms
    expect(f"whether consuming took 5 seconds ({span_ms} ms)", span_ms > 5000, True)
