"""Kills nodes under publishers and subscribers: nothing acknowledged is lost, and QoS 2 arrives once."""

import time
from collections import Counter

from clients.mqtt.devices import Fleet
from clients.mqtt.lab import Lab, until
from clients.mqtt.packets import Will, expect
from clients.mqtt.walser_only import scene_of


def kills(lab: Lab) -> None:
    """Each node is killed twice, and stopped once."""
    lab.start()
    fleet = Fleet([("127.0.0.1", port) for port in lab.ports])
    lab.cleanup.callback(fleet.stop)
    fleet.progress()
    for stop in ("kill", "kill", "stop"):
        for node in lab.nodes:
            getattr(node, stop)()
            if len(lab.nodes) > 1:
                fleet.progress()
            node.start()
            fleet.progress()
            lab.brokers.settle()
    expect("complaints", fleet.finish(), [])
    stored = Counter(it["key"] for it in lab.walser("topic", "consume", "mqtt", "--from=start"))
    for publisher in fleet.publishers[1:]:
        expect("the number of records with QoS 2", stored[f"crash/{publisher.client}"], publisher.count)


def leftovers(lab: Lab) -> None:
    """A killed node's wills are published, and sessions and retained messages outlast a crash of all nodes."""
    lab.start()
    scene = scene_of(lab, "leftovers")
    scene.connect(port=lab.ports[-1], will=Will(f"{scene.title}/will", is_retained=True))
    away = scene.lasting()
    away.subscribe(f"{scene.title}/#")
    away.disconnect()
    scene.publish(b"kept", retain=True)
    lab.nodes[-1].kill()
    if len(lab.nodes) > 1:
        survivor = scene.connect(port=lab.ports[0])
        survivor.subscribe(f"{scene.title}/will")
        expect("the will", survivor.payloads(1), [b"gone"])
    lab.brokers.kill()
    for node in lab.nodes:
        node.spawn()
    until("the nodes", lambda: all(lab.run("mqtt", "status").returncode == 0 for _ in range(3)))
    lab.brokers.settle()
    expect("messages", scene.lasting().payloads(2), [b"kept", b"gone"])
    expect("retained messages", sorted(scene.subscriber(f"{scene.title}/#").payloads(2)), [b"gone", b"kept"])


def clean_stop(lab: Lab) -> None:
    """A node that stops says so, and publishes each will once."""
    lab.start()
    scene = scene_of(lab, "stop")
    scene.publish(b"first")
    for count in (10, 20, 30):
        clients = [scene.connect(port=lab.ports[0], will=Will(scene.name)) for _ in range(10)]
        lab.nodes[0].stop()
        clients[0].is_ended(0x8B)
        lab.nodes[0].start()
        lab.brokers.settle()
        time.sleep(1)
        expect("wills", len(lab.walser("topic", "consume", "mqtt", "--from=start")) - 1, count)
