"""What protects a node: logins, ACLs and quotas in all three protocols, limits, and back pressure."""

import ssl
import threading
import time
from contextlib import suppress

import bare
from bare import NO_LOGIN, NO_RIGHT, OK, Login
from frames import BODY, Wire, announce, framed
from pika import spec
from pika.exceptions import AMQPConnectionError, ChannelClosedByBroker
from scene import Consumer, Scene, closes, pump
from steps import avoid, leader, revive, take

from harness.lab import PASSWORD, Lab, expect, until

MESSAGE_BYTES_MAX = 100_000
QUOTA_BYTES = 100_000
CONSUMER_TIMEOUT_SECONDS = 2


def consumer_timeout(_: Lab, scene: Scene) -> None:
    """A consumer that keeps a message for too long loses its channel, and the message comes again."""
    consumer, began = scene.consumer(scene.filled("a")), time.monotonic()
    consumer.gets("a")
    with closes("channel", 406):
        pump(consumer.channel, lambda: False)
    expect("whether the consumer had its time", time.monotonic() - began > CONSUMER_TIMEOUT_SECONDS - 0.5, True)
    expect("redelivered", scene.holds(scene.name(), "a")[0].method.redelivered, True)


def message_size(lab: Lab, scene: Scene) -> None:
    """A body may have `amqp.max.message.bytes`, and no more."""
    queue, largest = scene.queue(), "x" * MESSAGE_BYTES_MAX
    scene.send(queue, largest)
    with closes("channel", 406):
        scene.send(queue, largest + "x")
    for body in (largest, largest + "x"):
        with bare.dial(lab.ports["stomp"][-1]) as connection:
            expect(f"whether STOMP takes {len(body)} bytes", bare.stomp(connection, None, queue, False, body=body) == OK, body == largest)
    scene.has(queue, 2)


def long_body(_: Lab, scene: Scene) -> None:
    """A body that is longer than announced ends the connection, and is not stored."""
    queue, wire = scene.queue(), Wire(scene).open()
    wire.send(announce(queue, 2) + framed(BODY, b"long"))
    code = wire.wait(spec.Connection.Close).reply_code
    expect(f"whether {code} is an error about frames", code in (501, 505), True)
    scene.send(queue, "a")
    scene.holds(queue, "a")


def open_doors(lab: Lab, scene: Scene) -> None:
    """Without logins, AMQP 1.0 needs no SASL. STOMP takes an unknown `host` for `/`, since clients send the server's name."""
    with bare.dial(lab.ports["amqp"][-1]) as connection:
        expect("AMQP 1.0 without SASL", bare.amqp10(connection, None, scene.queue(), False), OK)
    with bare.dial(lab.ports["stomp"][-1]) as connection:
        expect("STOMP with an unknown host", bare.stomp(connection, None, scene.name(), False, host="broker.example"), OK)
    scene.holds(scene.name(), "stomp")


def origins(lab: Lab, _: Scene) -> None:
    """Without logins, only local and listed web pages may open a WebSocket."""
    port = lab.ports["stomp"][-1]
    for origin, status in (("http://localhost:3000", 101), ("https://app.example", 101), ("https://foreign.example", 403), ("null", 403)):
        request = (f"GET /ws HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\nOrigin: {origin}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
                   f"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: {'A' * 22}==\r\nSec-WebSocket-Protocol: v12.stomp\r\n\r\n")
        with bare.dial(port) as connection:
            expect(f"the status for {origin}", bare.ask(connection, request.encode(), b"\r\n")[:12], b"HTTP/1.1 %d" % status)


def blocked(lab: Lab, scene: Scene) -> None:
    """A publisher is blocked while the only replica of its queue is down. Then it goes on, and loses nothing."""
    queue, count, body = scene.name(), 400, bytes(50_000)
    lab.walser("topic", "create", queue, "--replication-factor=1")
    victim = leader(lab, scene.queue())
    avoid(lab, scene, victim)
    wire = Wire(scene).open(capability="connection.blocked")

    def flood() -> None:
        with suppress(OSError):
            for _ in range(count):
                wire.send(announce(queue, len(body)) + framed(BODY, body))

    victim.kill()
    threading.Thread(target=flood, daemon=True).start()
    wire.wait(spec.Connection.Blocked)
    revive(lab)
    wire.wait(spec.Connection.Unblocked)
    scene.has(queue, count)


def guards(lab: Lab) -> None:
    """The limits of nodes without logins."""
    lab.start({"amqp.consumer.timeout.ms": str(CONSUMER_TIMEOUT_SECONDS * 1000), "amqp.max.message.bytes": str(MESSAGE_BYTES_MAX),
               "http.allowed.origins": "https://app.example"})
    take(lab, consumer_timeout, message_size, long_body, open_doors, origins, *[blocked] * (len(lab.nodes) > 1))


def trust(lab: Lab) -> ssl.SSLContext:
    """TLS with the cluster's CA."""
    return ssl.create_default_context(cafile=lab.login["WALSER_CA"])


def logins(lab: Lab, scene: Scene) -> None:
    """Each protocol needs TLS, a login, and the right for what it asks."""
    def attempt(protocol: str, login: Login, tls: ssl.SSLContext | None, is_reading: bool) -> str:
        if protocol != "amqp":
            with bare.dial(lab.ports[protocol.removesuffix("10")][-1], tls) as connection:
                return (bare.stomp if protocol == "stomp" else bare.amqp10)(connection, login, "q", is_reading)
        try:
            channel = scene.channel(is_confirmed=True, login=login or ("", ""), tls=tls)
            _ = Consumer(channel, "q") if is_reading else channel.basic_publish("", "q", b"amqp")
        except ChannelClosedByBroker as error:
            return NO_RIGHT if error.reply_code == 403 else repr(error)
        except AMQPConnectionError:
            return NO_LOGIN
        return OK

    tls, writer, reader = trust(lab), ("writer", PASSWORD), ("reader", PASSWORD)
    # The login, TLS, whether it reads, and the outcome.
    cases: list[tuple[Login, ssl.SSLContext | None, bool, str]] = [
        (None, tls, False, NO_LOGIN), (("writer", "wrong"), tls, False, NO_LOGIN), (("guest", "guest"), tls, False, NO_LOGIN),
        (writer, None, False, NO_LOGIN), (writer, tls, False, OK), (writer, tls, True, NO_RIGHT),
        (reader, tls, False, NO_RIGHT), (reader, tls, True, OK)]
    for protocol in ("amqp", "amqp10", "stomp"):
        for login, context, is_reading, wanted in cases:
            expect(f"{protocol}: {login} {'reads' if is_reading else 'writes'} {'with' if context else 'without'} TLS",
                   attempt(protocol, login, context, is_reading), wanted)


def quotas(lab: Lab, scene: Scene) -> None:
    """Quotas slow the publisher and the consumer of their user, and nobody else."""
    def seconds(user: str) -> tuple[float, float]:
        channel, began = scene.channel(is_confirmed=True, login=(user, PASSWORD), tls=trust(lab)), time.monotonic()
        for _ in range(count):
            channel.basic_publish("", "metered", bytes(QUOTA_BYTES // 4))
        published = time.monotonic()
        channel.basic_qos(prefetch_count=1)
        consumer = Consumer(channel, "metered")
        for _ in range(count):
            channel.basic_ack(consumer.take(1)[0].tag)
        channel.close()
        return published - began, time.monotonic() - published

    # Five seconds of the quota. A client may use two at once.
    count = 20
    for what, free, slowed in zip(("publishing", "consuming"), seconds("admin"), seconds("slow"), strict=True):
        expect(f"whether the quota slows {what}, from {free:.1f} s to {slowed:.1f} s", slowed > max(2, 2 * free), True)


def secured(lab: Lab) -> None:
    """The guards of nodes with TLS and logins."""
    for node in lab.nodes:
        node.settings |= {"quota.window.num": "2"}
    lab.start_secured()
    for queue in ("q", "metered"):
        until(f"the queue {queue}", lambda: lab.run("amqp", "queue", "declare", queue).returncode == 0)  # noqa: B023
    for user, rule in (("writer", "--write --queue q"), ("reader", "--read --queue q"), ("slow", "--read --write --queue metered")):
        lab.walser("user", "create", user, "--password-stdin", stdin=PASSWORD)
        lab.walser("acl", "allow", user, *rule.split())
    lab.walser("quota", "set", "slow", f"--produce={QUOTA_BYTES}", f"--consume={QUOTA_BYTES}")
    time.sleep(1)
    take(lab, logins, quotas)
