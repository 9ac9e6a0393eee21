"""One session with a subscription for each entity, as Home Assistant has."""

import time
from collections.abc import Iterator
from contextlib import contextmanager

from harness.lab import PATIENCE_SECONDS, expect, until
from peers.from_mosquitto.clients import V5, Device, Lab, settles

# Home Assistant puts at most so many filters in a packet. Older versions send a packet for each.
PACKET_FILTERS = 500
SINGLE_FILTERS = 500
# So many entities have a state.
STATES = 1_000
QUOTA_EXCEEDED = 0x97


@contextmanager
def timed(what: str) -> Iterator[None]:
    """Prints how long a step takes."""
    began = time.monotonic()
    yield
    print(f"    {what}: {time.monotonic() - began:.1f} s", flush=True)


def subscribe_all(hub: Device, names: list[str]) -> None:
    """Sends all packets without waiting for an answer."""
    parts = [[it] for it in names[:SINGLE_FILTERS]]
    parts += [names[at:at + PACKET_FILTERS] for at in range(SINGLE_FILTERS, len(names), PACKET_FILTERS)]
    packets = [hub.client.subscribe([(it, 1) for it in part])[1] for part in parts]
    expect("the granted subscriptions", sum(it.value == 1 for packet in packets for it in hub.answer(packet) or ()), len(names))


def subscriptions(lab: Lab, count: int) -> None:
    """Each subscription gets its retained message and new ones. A lasting session keeps all, also over a restart."""
    def publish(text: str, retain: bool = False) -> None:
        writer = lab.device("writer")
        packets = [writer.client.publish(it, text, 1, retain).mid for it in some]
        until("the acknowledgements", lambda: all(it in writer.answers for it in packets))
        writer.leave()

    def gets(hub: Device, text: str) -> None:
        with timed(f"{len(some)} messages '{text}'"):
            until(f"the messages '{text}'", lambda: len(hub.got) >= len(some), 3 * PATIENCE_SECONDS)
        settles(f"the messages '{text}'", hub.heard, sorted(f"{it}={text}" for it in some))
        hub.got.clear()

    names = [f"zigbee2mqtt/0x{it:016x}/state" for it in range(count)]
    some = names[::-max(count // STATES, 1)]
    lab.start()
    publish("kept", retain=True)
    for is_lasting in (False, True):
        hub = lab.device("hub", is_lasting=is_lasting)
        with timed(f"{len(names)} subscriptions of a {'lasting' if is_lasting else 'clean'} session"):
            subscribe_all(hub, names)
        gets(hub, "kept")
        publish("new")
        gets(hub, "new")
        hub.leave()
    publish("missed")
    lab.brokers.stop()
    for node in lab.nodes:
        node.spawn()
    until("the restart", lambda: all(it.log.read_text().count("is ready") == 2 for it in lab.nodes))
    with timed("resuming after a restart"):
        hub = lab.device("hub", is_lasting=True)
    expect("whether the session is present", hub.is_present, True)
    gets(hub, "missed")
    with timed("subscribing again"):
        subscribe_all(hub, names)
    gets(hub, "kept")
    with timed("unsubscribing"):
        for packet in [hub.client.unsubscribe(names[at:at + PACKET_FILTERS])[1] for at in range(0, len(names), PACKET_FILTERS)]:
            hub.answer(packet)
    publish("unwanted")
    settles("the messages afterwards", lambda: (hub.heard(), hub.has_ended), ([], False))


def subscription_limit(lab: Lab) -> None:
    """Beyond `mqtt.max.subscriptions`, only the new filters are refused. The setting changes while clients are connected."""
    lab.start({"mqtt.max.subscriptions": "3"})
    old, new = lab.device("old"), lab.device("new", version=V5)
    expect("the codes of 3.1.1", old.codes("a", "b", "c", "d") + old.codes("a"), [1, 1, 1, 0x80, 1])
    expect("the codes of 5", new.codes("a", "b", "c", "d") + new.codes("a"), [1, 1, 1, QUOTA_EXCEEDED, 1])
    new.answer(new.client.unsubscribe("b")[1])
    expect("the codes after a filter has gone", new.codes("d", "e"), [1, QUOTA_EXCEEDED])
    lab.walser("config", "set", "mqtt.max.subscriptions=4")
    until("the new limit", lambda: new.codes("e") == [1])
    for name in "abcde":
        old.send(name)
    settles("the messages", lambda: (old.heard(), new.heard()), (["a=x", "b=x", "c=x"], ["a=x", "c=x", "d=x", "e=x"]))
    expect("the codes if a packet has a filter twice", lab.device("twice").codes("a", "b", "c", "d", "a"), [1] * 5)
