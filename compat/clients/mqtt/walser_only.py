"""What only Walser has: records, rules, its command line, its limits, and subscribers that read the log."""

import json
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from urllib.request import Request, urlopen

from clients.mqtt.lab import Lab, Scene, until
from clients.mqtt.packets import CONNACK, PUBACK, PUBLISH, PUBREC, PUBREL, Will, expect


def scene_of(lab: Lab, title: str, version: int = 5) -> Scene:
    """A scene on all nodes."""
    return Scene(title, lab.ports, version, lab.cleanup.enter_context(ExitStack()))


def dropped(lab: Lab, reason: str) -> int:
    """How many messages the nodes have dropped."""
    return lab.metric(f'walser_mqtt_dropped_total{{reason="{reason}"}}')


def records(lab: Lab) -> None:
    """A message is a record and a record is a message, also under a rule that comes while clients are subscribed."""
    lab.start()
    scene = scene_of(lab, "records")
    live, away = scene.subscriber("orders/#"), scene.lasting()
    away.subscribe("orders/#")
    away.disconnect()
    scene.connect("sensor").publish("plant/7/temp", b"21.5", 2, properties=[("user", (b"unit", b"C")), ("content_type", b"text/plain")])
    (record,) = lab.walser("topic", "consume", "mqtt", "--from=start", "--max=1")
    expect("the record", (record["key"], record["value"]), ("plant/7/temp", "21.5"))
    expect("headers", [it for it in ("records-5-sensor", "text/plain", "unit") if it not in json.dumps(record["headers"])], [])

    lab.walser("topic", "create", "orders", "--partitions=3")
    lab.walser("config", "set", "--yes", "mqtt.rules=orders/=orders")
    time.sleep(1)
    lines = [{"key": "42", "value": "paid", "headers": {"mqtt.retain": "1"}}, {"value": "keyless"}, {"key": "a#", "value": "odd"}]
    lab.walser("topic", "produce", "orders", "--json", stdin="".join(json.dumps(it) + "\n" for it in lines))
    scene.lasting("writer").publish("orders/43", b"sent", 2)
    expected = [("orders", b"keyless", 1), ("orders", b"odd", 1), ("orders/42", b"paid", 1), ("orders/43", b"sent", 1)]
    for client in (live, scene.lasting()):
        expect("messages", sorted((it.name, it.payload, it.qos) for it in (client.receive() for _ in expected)), expected)
    expect("the retained message", scene.subscriber("orders/+").payloads(1), [b"paid"])
    expect("keys", sorted(str(it["key"]) for it in lab.walser("topic", "consume", "orders", "--from=start", "--max=4")), ["42", "43", "None", "a#"])
    expect("an ambiguous rule", lab.run("config", "set", "mqtt.rules=a/=orders,b/=orders").returncode != 0, True)

    for partition in range(3):
        deletion = {"key": "44", "value": "", "partition": partition, "timestamp": int(time.time() + 600) * 1000, "headers": {"mqtt.retain": "1"}}
        lab.walser("topic", "produce", "orders", "--json", stdin=json.dumps(deletion))
    # A subscription waits until the shard has seen them.
    scene.subscriber("orders/44")
    time.sleep(0.1)
    scene.connect().publish("orders/44", b"later", retain=True)
    expect("a retained message after deletions from the future", scene.subscriber("orders/44").payloads(1), [b"later"])

    lab.walser("topic", "delete", "mqtt", "--yes")
    time.sleep(1)
    again = scene.subscriber()
    scene.publish(b"anew")
    expect("messages after the topic was deleted", again.payloads(1), [b"anew"])


def neighbours(lab: Lab) -> None:
    """Packets that arrive together keep their own fates: beside a refused message, and before a takeover."""
    lab.start()
    lab.walser("schema", "register", "mqtt-value", stdin='"long"')
    lab.walser("topic", "create", "mqtt", "--partitions=1", "--config=confluent.value.schema.validation=true")
    scene, valid = scene_of(lab, "neighbours"), b"\0\0\0\0\1\2"
    watcher, client = scene.subscriber(), scene.connect()
    client.send(b"".join(client.message(scene.name, it, 1) for it in (valid, b"plain", valid)))
    expect("the reasons", [client.wait(PUBACK).reason for _ in range(3)], [0, 0x83, 0])
    watcher.payloads(2)
    for _ in range(200):
        client = scene.lasting("device", will=Will(scene.name, valid + b"will"))
        client.send(client.message(scene.name, valid, 0) + b"\xe0\0")
    expect("what a client has sent before it connected again", watcher.payloads(200), [valid] * 200)
    watcher.is_quiet()


def operating(lab: Lab) -> None:
    """The command line and the API list, publish, disconnect and delete."""
    lab.start()
    expect("sessions before any client", lab.walser("mqtt", "status")["sessions"], 0)
    scene = scene_of(lab, "operating")
    watcher, client = scene.subscriber(), scene.lasting("a/b", will=Will(scene.name))
    client.subscribe("plant/#", "$share/g/jobs")
    lab.walser("mqtt", "publish", "plant/7/temp", "-3.5", "--retain")
    body = json.dumps({"name": "plant/state", "payload_base64": "/w==", "retain": True}).encode()
    urlopen(Request(f"http://{lab.http[-1]}/api/v1/mqtt/messages", body, {"content-type": "application/json"}))
    expect("messages", client.payloads(2), [b"-3.5", b"\xff"])
    expect("retained", [(it["name"], it["payload"]) for it in lab.walser("mqtt", "retained", "plant/+/temp")], [("plant/7/temp", "-3.5")])
    expect("the tree", [it["name"] for it in lab.walser("mqtt", "tree", "plant")], ["plant/7/", "plant/state"])
    expect("clients", [it["client"] for it in lab.walser("mqtt", "clients", "operating-5-a")], ["operating-5-a/b"])
    described = json.load(urlopen(f"http://{lab.http[0]}/api/v1/mqtt/sessions/operating-5-a%2Fb"))
    for session in (described, lab.walser("mqtt", "describe", "operating-5-a/b")):
        expect("filters", [it["filter"] for it in session["subscriptions"]], ["plant/#", "$share/g/jobs"])
    lab.walser("mqtt", "disconnect", "operating-5-a/b")
    client.is_ended(0x98)
    expect("the will", watcher.payloads(1), [b"gone"])
    expect("Session Present", scene.lasting("a/b").connack.has_session, True)
    lab.walser("mqtt", "forget", "--yes", "operating-5-a/b")
    until("the end of the share", lambda: lab.walser("mqtt", "status")["shared_subscriptions"] == 0)
    expect("a missing session", "no MQTT session" in lab.run("mqtt", "describe", "operating-5-a/b").stderr, True)
    expect("a wildcard in a name", lab.run("mqtt", "publish", "a/#", "x").returncode, 2)


def limits(lab: Lab) -> None:
    """What is beyond a limit is refused and counted, and its neighbours are stored."""
    lab.start({"mqtt.max.packet.bytes": "20000", "mqtt.max.session.expiry.seconds": "60", "mqtt.max.retained.bytes": "8000",
               "mqtt.max.subscriptions": "1000"})
    lab.walser("topic", "create", "mqtt", "--partitions=1", "--config=max.message.bytes=5000")
    scene = scene_of(lab, "limits")
    subscriber, client = scene.subscriber(), scene.lasting()
    expect("CONNACK", (client.connack.get("packet_max"), client.connack.get("expiry")), ([20000], [60]))
    client.send(b"".join(client.message(scene.name, payload, 2) for payload in (b"a", b"x" * 6000, b"b")))
    expect("reasons", [client.wait(PUBREC).reason for _ in range(3)], [0, 0x83, 0])
    expect("messages", subscriber.payloads(2), [b"a", b"b"])
    client.send(client.message(scene.name, b"x" * 20000)[:10])
    client.is_ended(0x95)
    old = scene.connect(version=4)
    old.send(old.message(scene.name, b"x" * 6000, 1))
    old.is_ended()
    expect("acknowledgements of a refused message", old.skipped, [])
    expect("refused messages", dropped(lab, "refused"), 2)
    scene.publish(b"x" * 2000, retain=True)
    until("the count of messages that were not retained", lambda: dropped(lab, "not_retained") == 1)
    codes = scene.connect().subscribe(*(f"f/{it}" for it in range(1001)))
    expect("the codes around the limit", codes[-2:], [1, 0x97])
    long = scene.dial()
    long.send(long.hello("x" * 1025))
    expect("the reason", long.wait(CONNACK).reason, 0x85)


def slow(lab: Lab) -> None:
    """A subscriber that does not read misses nothing and holds nobody up, unless retention overtakes it."""
    lab.start()
    scene, count = scene_of(lab, "slow"), 3000
    sleeper, away, publisher = scene.subscriber(options=0), scene.lasting(), scene.connect()
    away.subscribe(scene.name)
    away.disconnect()
    for first in range(0, count, 100):
        publisher.send(b"".join(publisher.message(scene.name, b"%05d" % it + bytes(10_000), 1) for it in range(first, first + 100)))
        expect("reasons", {publisher.wait(PUBACK).reason for _ in range(100)}, {0})
    until("a subscriber that falls behind", lambda: lab.metric("walser_mqtt_fell_behind_total"))
    expect("messages", [int(sleeper.wait(PUBLISH).payload[:5]) for _ in range(count)], list(range(count)))
    lab.walser("topic", "trim", "mqtt", f"--before={count - 2}", "--yes")
    publisher.publish(scene.name, b"03000")
    expect("the live message", sleeper.payloads(1), [b"03000"])
    expect("what is left", [it[:5] for it in scene.lasting().payloads(3)], [b"02998", b"02999", b"03000"])
    expect("whether the loss is counted", dropped(lab, "overtaken") > 0, True)


def newcomers(lab: Lab) -> None:
    """Sessions get all of a partition that is new, however soon they come back and however old its timestamps are."""
    lab.start({"mqtt.rules": "new/=new"})
    scene = scene_of(lab, "newcomers")
    live, away, publisher = scene.subscriber("+/k"), scene.lasting(), scene.connect()
    away.subscribe("+/k", "grown/#")
    away.disconnect()
    lab.walser("topic", "create", "new", "--config=retention.ms=-1")
    lab.walser("topic", "produce", "new", "--json", stdin=json.dumps({"key": "k", "value": "old", "timestamp": 1_700_000_000_000}))
    away = scene.lasting()
    expect("messages", (live.payloads(1), away.payloads(1)), ([b"old"], [b"old"]))
    away.disconnect()
    lab.walser("topic", "alter", "mqtt", "--partitions=4")
    for number in range(20):
        publisher.publish(f"grown/{number}", b"%d" % number)
    expect("messages", sorted(map(int, scene.lasting().payloads(20))), list(range(20)))

    spy = scene.lasting("spy")
    spy.subscribe("open/#")
    spy.disconnect()
    publisher.publish("new/secret", b"before")
    time.sleep(1)
    lab.walser("config", "set", "--yes", "mqtt.rules=open/=new")
    time.sleep(1)
    publisher.publish("open/news", b"after")
    expect("messages under the new prefix", scene.lasting("spy").payloads(1), [b"after"])


def floods(lab: Lab) -> None:
    """Pings of a WebSocket that does not read take no memory, and requests without an effect write nothing."""
    def memory() -> int:
        return int(Path(f"/proc/{lab.nodes[0].process.pid}/status").read_text().partition("RssAnon:")[2].split()[0]) << 10

    def stored() -> int:
        return len(lab.walser("topic", "consume", "__mqtt_state", "--from=start"))

    lab.start()
    scene = scene_of(lab, "floods")
    client, before = scene.dial(port=lab.ports[0]), memory()
    client.send(b"GET /mqtt HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
                b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Protocol: mqtt\r\n\r\n")
    expect("the answer", client.socket.recv(12), b"HTTP/1.1 101")
    with suppress(OSError):
        client.send((b"\x89\xfd" + bytes(129)) * 500_000)
    expect("whether the memory has grown by 30 MB", memory() - before > 30e6, False)
    client = scene.lasting()
    before = stored()
    for _ in range(50):
        client.ack(PUBREL, 9)
        client.unsubscribe("unknown")
    expect("whether each has written a record", stored() - before >= 50, False)
