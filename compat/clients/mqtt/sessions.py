"""The statements about sessions and shared subscriptions."""

import time

from clients.mqtt.lab import Scene
from clients.mqtt.packets import PUBACK, PUBCOMP, PUBLISH, PUBREC, PUBREL, Client, expect
from clients.mqtt.statements import checks


@checks("3.1.2-4 3.1.2-5 3.1.2-6 3.2.2-1 3.2.2-2 3.2.2-3 4.1.0-1", "3.1.2-4 3.1.2-5 3.1.2-6 3.1.2-23 3.2.2-2 3.2.2-3 4.1.0-1")
def session_present(scene: Scene) -> None:
    """A session keeps its subscriptions and messages until a clean start."""
    client = scene.lasting()
    expect("Session Present", client.connack.has_session, False)
    client.subscribe(scene.name, options=2)
    client.disconnect()
    scene.publish(b"1", b"2")
    scene.publish(b"3", qos=2)
    client = scene.lasting()
    expect("Session Present", client.connack.has_session, True)
    expect("messages", client.payloads(3), [b"1", b"2", b"3"])
    scene.publish(b"4")
    expect("messages", client.payloads(1), [b"4"])
    client.disconnect()
    scene.lasting().is_quiet()
    expect("Session Present", scene.connect("lasting").connack.has_session, False)
    client = scene.lasting()
    expect("Session Present", client.connack.has_session, False)
    scene.publish(b"5")
    client.is_quiet()


@checks("", "")
def no_offline_qos_0(scene: Scene) -> None:
    """A message with QoS 0 does not wait for a client that is away."""
    client, witness = scene.lasting(), scene.subscriber()
    client.subscribe(scene.name)
    client.disconnect()
    scene.publish(b"0", qos=0)
    witness.receive()
    scene.publish(b"1")
    expect("messages", scene.lasting().payloads(1), [b"1"])


@checks("3.3.1-1 4.4.0-1 4.6.0-1", "3.3.1-1 4.3.2-3 4.3.3-3 4.3.3-5 4.3.3-6 4.4.0-1 4.6.0-1")
def repeats(scene: Scene) -> None:
    """What was not acknowledged comes again on the next connection: in order, with its id and the DUP flag."""
    scene.publish(b"retained", retain=True)
    client = scene.lasting()
    client.subscribe(scene.name, options=2)
    sent = [client.wait(PUBLISH)]
    for payload, qos in ((b"acknowledged", 1), (b"one", 1), (b"released", 2), (b"two", 2)):
        scene.publish(payload, qos=qos)
        sent.append(client.wait(PUBLISH))
    client.ack(PUBACK, sent[1].id)
    client.ack(PUBREC, sent[3].id)
    client.wait(PUBREL)
    client.is_quiet()
    client.close()
    scene.publish(b"new")
    client = scene.lasting()
    again = [client.wait(PUBLISH) for _ in range(4)]
    expect("repeats", [(it.id, it.payload, it.flags) for it in again[:3]], [(it.id, it.payload, it.flags | 8) for it in sent[::2]])
    expect("the new message", (again[3].payload, again[3].is_repeated), (b"new", False))
    expect("PUBREL", client.wait(PUBREL).id, sent[3].id)
    client.ack(PUBCOMP, sent[3].id)
    client.is_quiet()


@checks(v5="4.1.0-2")
def session_expiry(scene: Scene) -> None:
    """A session ends after its interval, which DISCONNECT can change."""
    scene.lasting("short", expiry=1).disconnect()
    scene.lasting("longer", expiry=1).disconnect(properties=[("expiry", 300)])
    scene.lasting("ended").disconnect(properties=[("expiry", 0)])
    connected = scene.lasting("connected", expiry=1)
    time.sleep(3)
    connected.ping()
    found = [scene.lasting(it).connack.has_session for it in ("short", "longer", "ended", "connected")]
    expect("Session Present", found, [False, True, False, True])


def drain(members: list[Client], count: int) -> list[list[bytes]]:
    """What each member gets of so many messages."""
    got: list[list[bytes]] = [[] for _ in members]
    end = time.monotonic() + 40
    while sum(map(len, got)) < count and time.monotonic() < end:
        for own, member in zip(got, members, strict=True):
            while (packet := member.read(0.02)) and packet.kind == PUBLISH:
                own.append(packet.payload)
                member.ack(PUBACK, packet.id)
    return got


@checks("", "4.8.2-3")
def sharing(scene: Scene) -> None:
    """Each message goes to one member of each group, and no retained one does."""
    scene.publish(b"retained", retain=True)
    port, payloads = next(scene.ports), [b"%03d" % it for it in range(60)]
    members = [scene.connect(port=port), scene.connect(port=port), scene.connect()]
    for member in members:
        member.subscribe(f"$share/one/{scene.title}/+")
    other, plain = scene.subscriber(f"$share/two/{scene.name}", options=0), scene.subscriber()
    scene.publish(*payloads)
    got = drain(members, len(payloads))
    expect("messages of the group", sorted(it for own in got for it in own), payloads)
    expect("whether the members of a node take turns", abs(len(got[0]) - len(got[1])) <= 1, True)
    expect("messages of the other group", [(it.payload, it.qos) for it in (other.receive() for _ in payloads)], [(it, 0) for it in payloads])
    expect("plain messages", plain.payloads(61), [b"retained", *payloads])


@checks(v5="4.8.2-6")
def share_life(scene: Scene) -> None:
    """A share keeps messages for members that are away, drops refused ones, and ends with its last member."""
    share, client = f"$share/g/{scene.name}", scene.lasting()
    client.subscribe(share)
    client.disconnect()
    scene.publish(b"waited", b"refused")
    client = scene.lasting()
    expect("messages", client.payloads(1), [b"waited"])
    other = scene.subscriber(share)
    client.ack(PUBACK, client.wait(PUBLISH).id, reason=0x80)
    other.is_quiet()
    other.unsubscribe(share)
    client.unsubscribe(share)
    scene.publish(b"nobody's")
    time.sleep(1)
    client.subscribe(share)
    scene.publish(b"fresh")
    expect("messages", client.payloads(1), [b"fresh"])


@checks(v5="")
def share_handover(scene: Scene) -> None:
    """A message that a member has not acknowledged goes to another when its connection ends."""
    first = scene.subscriber(f"$share/g/{scene.name}")
    scene.publish(b"job")
    first.wait(PUBLISH)
    second = scene.subscriber(f"$share/g/{scene.name}")
    first.close()
    packet = second.read(10)
    expect("the message", packet and packet.payload, b"job")


@checks(v5="4.4.0-1")
def replaced_retained(scene: Scene) -> None:
    """A retained message that is sent again is the same one, also if another has replaced it."""
    scene.publish(b"first", retain=True, qos=2)
    client = scene.lasting()
    client.subscribe(scene.name, options=2)
    client.wait(PUBLISH)
    client.close()
    scene.publish(b"second", retain=True, qos=2)
    expect("messages", scene.lasting().payloads(2), [b"first", b"second"])
