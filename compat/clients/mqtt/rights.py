"""Logins, rules about names, and quotas."""

import ssl
import subprocess
import time
from base64 import b64encode
from pathlib import Path
from typing import Any
from urllib.request import Request, urlopen

from clients.mqtt.lab import Lab, until
from clients.mqtt.packets import CONNACK, PUBACK, Client, Will, expect
from harness import brokers

PASSWORD = "a password for tests"
BAD_PASSWORD, NOT_AUTHORIZED = 0x86, 0x87


def start(lab: Lab) -> ssl.SSLContext:
    """Starts nodes with TLS and a login, as `--secure` does."""
    first = lab.nodes[0]
    lab.login = {"WALSER_CA": f"{first.data}/security/ca.pem", "WALSER_USER": "admin", "WALSER_PASSWORD": PASSWORD}
    for count, node in enumerate(lab.nodes, 1):
        node.settings |= {"listeners": f"SASL_SSL://{node.bootstrap}", "admin.password": PASSWORD}
        if node is not first:
            node.join = subprocess.check_output([node.binary, "cluster", "token", "--data-dir", first.data], text=True)
        node.spawn()
        until(f"node {count}", lambda: all("is ready" in it.log.read_text() for it in lab.nodes if it.process))
    return ssl.create_default_context(cafile=lab.login["WALSER_CA"])


def knock(lab: Lab, tls: ssl.SSLContext, client: str, user: str | None, password: str = PASSWORD, version: int = 5, **options: Any) -> Client:
    """A connection with its CONNACK, which may refuse it."""
    connection = Client(lab.ports[-1], version, tls)
    lab.cleanup.callback(connection.close)
    connection.send(connection.hello(client, login=(user, password) if user else None, **options))
    connection.connack = connection.wait(CONNACK)
    return connection


def rights(lab: Lab) -> None:
    """A client may do what the rules about names and topics allow, and nothing else."""
    tls = start(lab)
    for rule in ("allow device --read --write --mqtt dev/%c/#", "allow * --read --mqtt news/%u", "allow app --read --write --topic mqtt",
                 "deny app --read --write --mqtt dev/+/secret"):
        lab.walser("acl", *rule.split())
    lab.walser("config", "set", "--yes", "mqtt.rules=orders/=orders")
    for user in ("device", "app"):
        lab.walser("user", "create", user, "--password-stdin", stdin=PASSWORD)
    time.sleep(1)
    plain = Client(lab.ports[0])
    plain.send(plain.hello("x", login=("app", PASSWORD)))
    expect("whether a login without TLS is accepted", b"\x20" in plain.socket.recv(1), False)
    plain.close()
    reasons = [knock(lab, tls, "x", *login).connack.reason for login in ((None,), ("device", "wrong"), ("nobody",))]
    expect("reasons", reasons, [NOT_AUTHORIZED, BAD_PASSWORD, BAD_PASSWORD])
    expect("reasons of 3.1.1", [knock(lab, tls, "x", user, "wrong", 4).connack.reason for user in (None, "device")], [5, 4])
    expect("a will for another name", knock(lab, tls, "7", "device", will=Will("dev/8/state")).connack.reason, NOT_AUTHORIZED)

    device, app = knock(lab, tls, "7", "device"), knock(lab, tls, "app", "app")
    expect("another user's client id", knock(lab, tls, "7", "app").connack.reason, NOT_AUTHORIZED)
    filters = ("dev/7/cmd", "news/device", "dev/8/#", "dev/+/cmd", "#", "news/app", "$share/g/dev/8/cmd")
    expect("codes", device.subscribe(*filters), [1, 1] + [NOT_AUTHORIZED] * 5)
    expect("a wildcard as a client id", knock(lab, tls, "+", "device").subscribe("dev/+/cmd"), [NOT_AUTHORIZED])
    expect("codes", app.subscribe("#", "dev/7/secret", "orders/#"), [1, NOT_AUTHORIZED, NOT_AUTHORIZED])
    member = knock(lab, tls, "member", "app")
    member.subscribe("$share/g/dev/#")
    lab.walser("mqtt", "publish", "orders/1", "hidden", "--retain")
    names = ("dev/8/temp", "news/device", "dev/7/secret", "dev/7/temp")
    expect("reasons", [device.publish(it, b"x", retain=True) for it in names], [NOT_AUTHORIZED, NOT_AUTHORIZED, 0, 0])
    late = knock(lab, tls, "late", "app")
    late.subscribe("#")
    for client in (app, member, late):
        expect("the name", client.receive().name, "dev/7/temp")
        client.is_quiet()
    old = knock(lab, tls, "9", "device", version=4)
    old.send(old.message("dev/8/temp", b"x", 1))
    old.is_ended()
    expect("acknowledgements", old.skipped, [])

    for answer, arguments in ((0, "device write mqtt:dev/7/a --client-id 7"), (1, "device write mqtt:dev/7/a"), (1, "app read mqtt:orders/1")):
        expect(arguments, min(lab.run("acl", "test", *arguments.split()).returncode, 1), answer)
    expect("a placeholder inside a level", lab.run("acl", "allow", "x", "--read", "--mqtt", "dev-%c").returncode != 0, True)
    admin, lab.login = lab.login, lab.login | {"WALSER_USER": "device"}
    for command in ("clients", "status", "tree", "retained", "describe app", "disconnect app", "forget app", "publish dev/7/a x"):
        expect(f"mqtt {command} as a device", "lacks the permission" in lab.run("mqtt", *command.split()).stderr, True)
    lab.login = admin

    lab.walser("quota", "set", "device", "--produce", "10kB/s")
    time.sleep(1)
    began = time.monotonic()
    for _ in range(5):
        device.publish("dev/7/secret", bytes(10_000))
    expect("whether the quota has slowed it down", time.monotonic() - began > 2, True)
    lab.walser("user", "delete", "--yes", "device")
    time.sleep(1)
    device.send(device.message("dev/7/temp", b"late"))
    device.is_ended(NOT_AUTHORIZED)
    app.is_quiet()


def hidden(lab: Lab) -> None:
    """Messages that a denial hides from some members of a share stop no other member, and none is lost."""
    def join(client: str, user: str, group: str, port: int = -1) -> Client:
        member = Client(lab.ports[port], tls=tls, patience=90)
        lab.cleanup.callback(member.close)
        member.send(member.hello(client, login=(user, PASSWORD), is_clean=False, properties=[("expiry", 600)]))
        expect("the reason", member.wait(CONNACK).reason, 0)
        expect("codes", member.subscribe(f"$share/{group}/{group}/#"), [1])
        return member

    def flood(name: str, count: int) -> None:
        for first in range(0, count, 100):
            writer.send(b"".join(writer.message(name, b"%d" % it, 1) for it in range(first, first + 100)))
            expect("reasons", {writer.wait(PUBACK).reason for _ in range(100)}, {0})

    def dropped() -> int:
        login = {"Authorization": f"Basic {b64encode(f'admin:{PASSWORD}'.encode()).decode()}"}
        pages = [urlopen(Request(f"http://{it}/metrics", headers=login)).read().decode() for it in lab.http]
        return sum(int(it.split()[-1]) for page in pages for it in page.splitlines() if '"hidden_from_share"' in it)

    def ticks() -> int:
        stats = [Path(f"/proc/{it.process.pid}/stat").read_text().split() for it in lab.nodes if it.process]
        return max(int(it[13]) + int(it[14]) for it in stats)

    tls, count = start(lab), 17_000
    for rule in ("allow * --read --topic mqtt", "deny part --read --mqtt +/secret", "deny part --read --mqtt own/%c"):
        lab.walser("acl", *rule.split())
    for user in ("part", "whole"):
        lab.walser("user", "create", user, "--password-stdin", stdin=PASSWORD)
    lab.walser("topic", "create", "mqtt", "--partitions=1")
    time.sleep(1)
    writer = knock(lab, tls, "writer", "admin")

    # A member at another node gets all, although the first node leases them too.
    first, second = join("first", "part", "both"), join("second", "whole", "both", 0)
    flood("both/secret", 600)
    expect("the messages of the entitled member", sorted(map(int, second.payloads(600))), list(range(600)))
    first.is_quiet()

    member = join("member", "part", "away")
    join("entitled", "whole", "away", 0).disconnect()
    flood("away/secret", 15_000)
    writer.publish("away/open", b"open")
    expect("the message behind the hidden ones", member.receive().payload, b"open")
    # The queue is full now, and waits.
    flood("away/secret", count - 15_000)
    time.sleep(3)
    before = ticks()
    time.sleep(4)
    expect("whether the idle nodes take a fifth of a core", ticks() - before >= 80, False)
    returned = join("entitled", "whole", "away", 0)
    expect("what the member gets on its return", sorted(map(int, returned.payloads(count))), sorted([*range(15_000), *range(2_000)]))

    # It stays connected now, and acknowledges nothing.
    flood("away/secret", 2_000)
    writer.publish("away/open", b"open")
    expect("the message behind those of a member that hangs", member.receive().payload, b"open")
    expect("the dropped messages", dropped(), 0)

    other = join("other", "part", "ended")
    join("forgotten", "whole", "ended", 0).disconnect()
    flood("ended/secret", count)
    writer.publish("ended/open", b"open")
    lab.walser("mqtt", "forget", "--yes", "forgotten")
    other.patience = 30
    expect("the message behind those of a session that has ended", other.receive().payload, b"open")

    alone = join("7", "part", "own")
    flood("own/7", count)
    writer.publish("own/8", b"open")
    expect("the message behind those that %c hides", alone.receive().payload, b"open")
    until("the count of the messages that nobody may read", lambda: dropped() == 2 * count)

    waiting = join("waiting", "whole", "gap")
    lab.walser("acl", "remove", "*")
    time.sleep(1)
    flood("gap/a", 100)
    lab.walser("acl", "allow", "*", "--read", "--topic", "mqtt")
    expect("what was published while a rule was missing", sorted(map(int, waiting.payloads(100))), list(range(100)))

    # A node leases only while one of its members has an ACL. So each of the next shares has a member of `part`, which keeps its own.
    for user in ("lapsed", "barred"):
        lab.walser("user", "create", user, "--password-stdin", stdin=PASSWORD)
    for user in ("part", "whole", "lapsed", "barred"):
        lab.walser("acl", "allow", user, "--read", "--topic", "mqtt")
    lab.walser("acl", "remove", "*")
    time.sleep(1)

    # A member that loses its ACL counts as offline for 50 seconds. After that, it holds no message up although it stays connected.
    join("staying", "part", "grace")
    lapsed = join("lapsed", "lapsed", "grace", 0)
    lab.walser("acl", "remove", "lapsed")
    time.sleep(1)
    flood("grace/secret", 100)
    time.sleep(30)
    expect("the messages that are dropped in the grace period", dropped() - 2 * count, 0)
    until("the count of the messages of a member without an ACL", lambda: dropped() == 2 * count + 100, 180)
    lapsed.is_quiet()

    # A denial that depends on neither the client id nor the address counts for an offline member too, so nothing waits for this one.
    join("remaining", "part", "denial")
    barred = join("barred", "barred", "denial", 0)
    lab.walser("acl", "deny", "barred", "--read", "--mqtt", "denial/#")
    time.sleep(1)
    flood("denial/secret", 100)
    until("the count of the messages that are denied to all members", lambda: dropped() == 2 * count + 200, 30)
    barred.is_quiet()


def retired(lab: Lab) -> None:
    """The retained messages of a topic stay hidden when its rule and the topic itself are deleted."""
    tls = start(lab)
    lab.walser("user", "create", "outer", "--password-stdin", stdin=PASSWORD)
    lab.walser("acl", "allow", "outer", "--read", "--topic", "sensors")
    lab.walser("config", "set", "--yes", "mqtt.rules=plant/=sensors,plant/valves/=valves")
    time.sleep(1)
    writer, names = knock(lab, tls, "writer", "admin"), [f"plant/valves/{it}" for it in range(9)]
    expect("reasons", {writer.publish(it, b"secret", retain=True) for it in names}, {0})
    until("the retained messages", lambda: len(lab.walser("mqtt", "retained", "plant/#")) == len(names))
    lab.walser("config", "set", "--yes", "mqtt.rules=plant/=sensors")
    lab.walser("topic", "delete", "valves", "--yes")
    time.sleep(1)
    reader = knock(lab, tls, "reader", "outer")
    expect("codes", reader.subscribe("plant/#"), [1])
    reader.is_quiet(2)
    expect("what the operator sees", len(lab.walser("mqtt", "retained", "plant/#")), len(names))


def certificates(lab: Lab) -> None:
    """Where a certificate logs a Kafka client in, it does so for MQTT; and a password alone does not."""
    if len(lab.nodes) > 1:
        return
    node = lab.nodes[0]
    node.settings |= {"listeners": f"SSL://{node.bootstrap}", "ssl.client.auth": "required", "super.users": "User:root"}
    node.spawn()
    until("the node", lambda: "is ready" in node.log.read_text())
    for user in ("root", "sensor"):
        subprocess.run([brokers.Broker.binary, "cert", "issue", user, lab.work / f"{user}.pem", "--data-dir", node.data],
                       check=True, stdout=subprocess.DEVNULL)
    lab.login = {"WALSER_CA": f"{node.data}/security/ca.pem", "WALSER_CERT": str(lab.work / "root.pem")}
    lab.walser("acl", "allow", "sensor", "--write", "--mqtt", "%u/#")
    lab.walser("user", "create", "sensor", "--password-stdin", stdin=PASSWORD)
    tls = ssl.create_default_context(cafile=lab.login["WALSER_CA"])
    expect("reasons", [knock(lab, tls, "x", user).connack.reason for user in (None, "sensor")], [NOT_AUTHORIZED] * 2)
    tls.load_cert_chain(lab.work / "sensor.pem")
    sensor = knock(lab, tls, "x", None)
    expect("reasons", [sensor.publish(it) for it in ("sensor/temp", "other/temp")], [0, NOT_AUTHORIZED])
