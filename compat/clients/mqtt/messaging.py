"""The statements about publishing, subscribing and retained messages."""

import time

from clients.mqtt.lab import Scene
from clients.mqtt.packets import PUBACK, PUBCOMP, PUBLISH, PUBREC, PUBREL, Properties, expect
from clients.mqtt.statements import checks

NO_LOCAL, AS_PUBLISHED, IF_NEW, NEVER = 4, 8, 0x10, 0x20


@checks("2.3.1-5 2.3.1-6 2.3.1-7 3.3.1-3 3.3.2-3 3.3.4-1 3.8.4-1 3.8.4-2 3.8.4-6 3.9.3-2 4.3.1-1 4.3.2-1 4.3.2-2 4.3.3-1 4.5.0-1",
        "2.2.1-2 2.2.1-4 2.2.1-5 2.2.1-6 3.3.1-3 3.3.2-3 3.3.4-1 3.8.4-1 3.8.4-2 3.8.4-7 3.8.4-8 3.9.3-2 4.3.1-1 4.3.2-1 4.3.2-2 "
        "4.3.2-4 4.3.3-1 4.3.3-2 4.3.3-4 4.3.3-8 4.3.3-11 4.5.0-1")
def qualities(scene: Scene) -> None:
    """A message arrives with the lower of its own QoS and that of the subscription, and without the publisher's DUP."""
    subscribers, publisher = [scene.connect() for _ in range(3)], scene.connect()
    for granted, subscriber in enumerate(subscribers):
        expect("the granted QoS", subscriber.subscribe(scene.name, options=granted), [granted])
    for qos in range(3):
        publisher.publish(scene.name, b"\0\xff", qos)
        for granted, subscriber in enumerate(subscribers):
            message = subscriber.receive()
            expect("the message", (message.name, message.payload, message.flags), (scene.name, b"\0\xff", min(qos, granted) << 1))
    publisher.send(publisher.message(scene.name, b"", 1, flags=8))
    expect("the DUP flag", subscribers[1].receive().is_repeated, False)


@checks("4.3.3-2", "4.3.2-5 4.3.3-10 4.3.3-12")
def exactly_once(scene: Scene) -> None:
    """A repeated PUBLISH with QoS 2 counts once until its PUBREL, also on a new connection."""
    subscriber, publisher = scene.subscriber(options=2), scene.lasting()
    for flags in (0, 8):
        publisher.send(publisher.message(scene.name, b"one", 2, number=7, flags=flags))
        expect("PUBREC", publisher.wait(PUBREC).id, 7)
    publisher = scene.lasting()
    publisher.send(publisher.message(scene.name, b"one", 2, number=7, flags=8))
    publisher.wait(PUBREC)
    for _ in range(2):
        publisher.ack(PUBREL, 7)
        expect("PUBCOMP", publisher.wait(PUBCOMP).id, 7)
    for qos in (2, 1, 1):
        publisher.last_id = 6
        publisher.publish(scene.name, b"one", qos)
    publisher.publish(scene.name, b"end", 2)
    expect("messages", subscriber.payloads(5), [b"one"] * 4 + [b"end"])


@checks("4.6.0-2 4.6.0-3 4.6.0-5 4.6.0-6", "4.6.0-2 4.6.0-3 4.6.0-5 4.6.0-6")
def order(scene: Scene) -> None:
    """Messages and their acknowledgements keep their order, also across names."""
    subscriber, publisher = scene.subscriber(f"{scene.name}/#", options=2), scene.connect()
    for qos, kind in ((1, PUBACK), (2, PUBREC)):
        for _ in range(5):
            first, payloads = publisher.last_id + 1, [b"%d" % it for it in range(15)]
            publisher.send(b"".join(publisher.message(f"{scene.name}/{it % 3}", payloads[it], qos) for it in range(15)))
            ids = [publisher.wait(kind).id for _ in payloads]
            expect("the acknowledged ids", ids, list(range(first, first + 15)))
            for number in ids if qos == 2 else ():
                publisher.ack(PUBREL, number)
                publisher.wait(PUBCOMP)
            expect("messages", subscriber.payloads(15), payloads)


@checks("1.5.3-3 4.7.2-1 4.7.3-4", "1.5.4-3 4.7.2-1 4.7.3-4")
def wildcards(scene: Scene) -> None:
    """Filters select the names that the standard's examples say."""
    base, hidden = scene.name, f"${scene.title}/{scene.title}"
    names = [base, f"{base}/", f"{base}/a", f"{base}/A", f"{base}/a/b", f"{base}//b", f"{base}/\ufeffa", hidden]
    expected = {f"{base}/#": names[:7], f"{base}/+": [names[it] for it in (1, 2, 3, 6)], f"{base}/a": [names[2]],
                f"{base}/+/b": names[4:6], f"+/{scene.title}": [], f"${scene.title}/#": [hidden]}
    subscribers = {it: scene.subscriber(it, f"{scene.title}/end") for it in expected}
    for name in [*names, f"{scene.title}/end"]:
        scene.publish(b"x", name=name)
    for wanted, subscriber in subscribers.items():
        expect(wanted, [subscriber.receive().name for _ in range(len(expected[wanted]) + 1)], [*expected[wanted], f"{scene.title}/end"])


@checks("4.7.1-2 4.7.1-3", "4.7.1-1 4.7.1-2 4.8.2-1 4.8.2-2")
def invalid_filters(scene: Scene) -> None:
    """A filter with a misplaced wildcard subscribes to nothing."""
    for wanted in ["a#", "a/#/b", "a+", "", *(["$share//a", "$share/+/a", "$share/g"] if scene.version == 5 else [])]:
        client = scene.connect()
        try:
            codes = client.subscribe(wanted)
        except RuntimeError:
            client.is_ended()
        else:
            expect(f"whether {wanted} is refused", codes[0] >= 0x80, True)


@checks("3.3.5-1 3.8.4-3 3.8.4-4 3.8.4-5 3.9.3-1", "3.3.4-2 3.3.4-3 3.3.4-4 3.3.4-5 3.8.4-3 3.8.4-5 3.8.4-6 3.9.3-1")
def overlaps(scene: Scene) -> None:
    """Filters that overlap give the highest QoS, and in MQTT 5 a copy each; an equal filter replaces its subscription."""
    client = scene.connect()
    expect("codes", client.subscribe(f"{scene.name}/#", f"{scene.name}/b", options=0, properties=[("subscription", 1)]), [0, 0])
    client.subscribe(f"{scene.name}/+", options=0, properties=[("subscription", 2)])
    client.subscribe(f"{scene.name}/+", options=1, properties=[("subscription", 268_435_455)])
    scene.publish(b"x", name=f"{scene.name}/a")
    scene.publish(b"end", name=scene.name)
    copies = list(iter(lambda: (it := client.receive()).payload == b"x" and it, False))
    expect("the highest QoS", max(it.qos for it in copies if it), 1)
    if scene.version == 5:
        expect("the id and the QoS of each copy", sorted((it.get("subscription"), it.qos) for it in copies if it),
               [([1], 0), ([268_435_455], 1)])


@checks("3.10.4-1 3.10.4-2 3.10.4-3 3.10.4-4 3.10.4-5 3.10.4-6", "3.10.4-1 3.10.4-2 3.10.4-3 3.10.4-4 3.10.4-5 3.10.4-6 3.11.3-1 3.11.3-2")
def unsubscribing(scene: Scene) -> None:
    """UNSUBSCRIBE ends exactly the filters that it names, and a delivery under way completes."""
    client = scene.subscriber(f"{scene.name}/a", f"{scene.name}/b", options=2)
    scene.publish(b"under way", name=f"{scene.name}/a", qos=2)
    message = client.wait(PUBLISH)
    expect("codes", client.unsubscribe(f"{scene.name}/+", f"{scene.name}/a"), [0x11, 0] if scene.version == 5 else [])
    client.ack(PUBREC, message.id)
    client.wait(PUBREL)
    for name in "ab":
        scene.publish(name.encode(), name=f"{scene.name}/{name}")
    expect("messages", client.payloads(1), [b"b"])


@checks("", "")
def no_past(scene: Scene) -> None:
    """A subscription gets nothing that was acknowledged before it, and all that comes after it."""
    publisher, subscribers = scene.connect(), [scene.connect() for _ in range(3)]
    for number in range(30):
        subscriber = subscribers[number % 3]
        publisher.publish(scene.name, b"before")
        subscriber.subscribe(scene.name)
        publisher.publish(scene.name, b"%d" % number)
        expect("messages", subscriber.payloads(1), [b"%d" % number])
        subscriber.unsubscribe(scene.name)


@checks("3.1.2-7 3.3.1-5 3.3.1-6 3.3.1-7 3.3.1-8 3.3.1-9 3.3.1-10 3.3.1-11 3.3.1-12", "3.3.1-5 3.3.1-6 3.3.1-7 3.3.1-8 3.3.1-9 3.3.1-12 3.8.4-4")
def retaining(scene: Scene) -> None:
    """The newest retained message of a name goes to new subscriptions, until an empty one deletes it."""
    live = scene.subscriber()
    scene.publish(b"old", retain=True)
    scene.publish(b"new", retain=True, qos=2)
    scene.publish(b"plain")
    expect("live flags", [live.receive().is_retained for _ in range(3)], [False] * 3)
    for options in (2, 0):
        live.subscribe(scene.name, options=options)
        expect("what came before SUBACK", live.skipped, [])
        message = live.receive()
        expect("the retained message", (message.payload, message.qos, message.is_retained), (b"new", options, True))
    scene.publish(b"zero", retain=True, qos=0)
    expect("messages", live.payloads(1), [b"zero"])
    expect("the retained message", scene.subscriber(f"{scene.title}/+").payloads(1), [b"zero"])
    scene.publish(b"", retain=True)
    expect("messages", live.payloads(1), [b""])
    scene.subscriber().is_quiet()


@checks(v5="")
def many_retained(scene: Scene) -> None:
    """A subscription gets each of many retained messages once, and then the live ones."""
    publisher, names = scene.connect(), {f"{scene.name}/{it}" for it in range(3000)}
    publisher.send(b"".join(publisher.message(name, b"x" * 100, flags=1) for name in names))
    publisher.publish(f"{scene.title}/other")
    subscriber = scene.subscriber(f"{scene.name}/#")
    publisher.publish(scene.name, b"live", 0)
    expect("names", sorted(subscriber.receive().name for _ in names), sorted(names))
    expect("messages", subscriber.payloads(1), [b"live"])


@checks(v5="3.3.1-10 3.3.1-11 3.3.1-13 3.8.3-3")
def options(scene: Scene) -> None:
    """No Local, Retain As Published and Retain Handling."""
    scene.publish(b"kept", retain=True)
    client = scene.subscriber(options=1 | IF_NEW)
    expect("messages", client.payloads(1), [b"kept"])
    client.subscribe(scene.name, options=1 | IF_NEW | NO_LOCAL | AS_PUBLISHED)
    client.publish(scene.name, b"own")
    never = scene.subscriber(options=1 | NEVER)
    scene.publish(b"other", retain=True)
    expect("messages", [(it.payload, it.is_retained) for it in (client.receive(), never.receive())], [(b"other", True), (b"other", False)])


@checks(v5="3.3.2-4 3.3.2-15 3.3.2-16 3.3.2-17 3.3.2-18 3.3.2-20")
def properties(scene: Scene) -> None:
    """Properties arrive unchanged, also those of retained messages; a client of 3.1.1 gets none."""
    user = [(b"z", b"1"), (b"a", b""), (b"z", b"2"), (b"mqtt.retain", b"0"), (b"content-type", b"x"), (b"", "é".encode())]
    sent: Properties = [("utf8", 1), ("content_type", b"text/plain"), ("reply_to", b"an/swer"), ("correlation", b"\0\xff")]
    sent += [("user", it) for it in user]
    subscriber, old = scene.subscriber(), scene.connect(version=4)
    old.subscribe(scene.name)
    scene.publish(b"text", properties=sent, retain=True)
    for message in (subscriber.receive(), scene.subscriber().receive()):
        expect("properties", sorted(message.properties, key=lambda it: it[0]), sorted(sent, key=lambda it: it[0]))
    expect("messages", old.payloads(1), [b"text"])


@checks(v5="3.1.2-26 3.1.2-27 3.3.2-7 3.3.2-11 3.3.2-12")
def aliases(scene: Scene) -> None:
    """An alias stands for a name until it is set anew or its connection ends."""
    subscriber, client = scene.subscriber(f"{scene.name}/+"), scene.lasting()
    for name in (f"{scene.name}/a", "", f"{scene.name}/b", ""):
        client.publish(name, properties=[("alias", 2)])
    expect("names", [(it.name[-1], it.get("alias")) for it in (subscriber.receive() for _ in range(4))], [(it, []) for it in "aabb"])
    client = scene.lasting()
    client.send(client.message("", properties=[("alias", 2)]))
    client.is_ended()


@checks(v5="3.3.2-5 3.3.2-6")
def message_expiry(scene: Scene) -> None:
    """A message expires while it waits, and otherwise says how long it has left."""
    client = scene.lasting()
    client.subscribe(scene.name)
    client.disconnect()
    scene.publish(b"short", properties=[("lifetime", 1)], retain=True)
    scene.publish(b"long", properties=[("lifetime", 100)])
    time.sleep(2.5)
    message = scene.lasting().receive()
    expect("the message", (message.payload, message.get("lifetime")[0] in range(60, 99)), (b"long", True))
    scene.subscriber().is_quiet()


@checks(v5="3.3.4-9 3.3.4-10 4.9.0-1 4.9.0-2 4.9.0-3 4.4.0-2")
def flow_control(scene: Scene) -> None:
    """No more messages are under way than the client allows; other packets go on."""
    client = scene.connect(properties=[("receive_max", 2)])
    client.subscribe(scene.name, options=2)
    scene.publish(b"1", b"2", b"3", b"4", qos=2)
    first, second = client.wait(PUBLISH), client.wait(PUBLISH)
    client.ack(PUBREC, first.id)
    client.wait(PUBREL)
    client.ping()
    # Long enough for the session to give up its memory.
    client.is_quiet(3)
    client.ack(PUBCOMP, first.id)
    expect("the message", client.wait(PUBLISH).payload, b"3")
    client.ack(PUBREC, second.id, reason=0x80)
    expect("the message", client.wait(PUBLISH).payload, b"4")
    client.is_quiet()


@checks(v5="3.1.2-24 3.1.2-25")
def packet_size(scene: Scene) -> None:
    """A message that is too large for a client is skipped."""
    client = scene.connect(properties=[("packet_max", 100), ("receive_max", 1)])
    client.subscribe(scene.name)
    fits = 100 - len(client.message(scene.name, b"", 1))
    scene.publish(b"x" * (fits + 1), b"y" * fits)
    expect("the size", client.receive().size, 100)
    large = scene.subscriber()
    scene.publish(b"z" * 900_000)
    expect("the payload", large.payloads(1) == [b"z" * 900_000], True)
