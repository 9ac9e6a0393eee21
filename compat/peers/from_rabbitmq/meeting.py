"""MQTT, AMQP and STOMP clients meet at `amq.topic`."""

import time
from typing import Any

import stomp
from paho.mqtt import client as paho

from harness.lab import PATIENCE_SECONDS, expect, until
from peers.from_rabbitmq.servers import Lab, drain, send, settles


def device(lab: Lab, heard: list[tuple[str, str]]) -> Any:
    """An MQTT client at the first node, which has subscribed to everything."""
    client, granted = paho.Client(paho.CallbackAPIVersion.VERSION2, "sensor"), []
    client.on_message = lambda _client, _data, message: heard.append((message.topic, message.payload.decode()))
    client.on_subscribe = lambda *_: granted.append(True)
    client.connect("127.0.0.1", lab.ports["mqtt"][0])
    client.loop_start()
    lab.cleanup.callback(client.loop_stop)
    lab.cleanup.callback(client.disconnect)
    client.subscribe("#", 1)
    until("MQTT's subscription", lambda: granted)
    return client


def browser(lab: Lab, heard: list[tuple[str, str]]) -> Any:
    """A STOMP client, which has subscribed to everything."""
    client, listener, receipts = stomp.Connection12([("127.0.0.1", lab.ports["stomp"][-1])]), stomp.ConnectionListener(), []
    listener.on_message = lambda frame: heard.append((frame.headers["destination"], frame.body))
    listener.on_receipt = lambda _: receipts.append(True)
    client.set_listener("", listener)
    client.connect("guest", "guest", wait=True, headers={"host": "/"})
    client.subscribe("/topic/#", "1", receipt="subscribed")
    until("STOMP's subscription", lambda: receipts)
    return client


def amq_topic(lab: Lab) -> None:
    """Each client gets each shared message once. Other names stay with their protocol."""
    channel = lab.open().channel()
    channel.queue_declare("all", durable=True)
    channel.queue_bind("all", "amq.topic", "#")
    by_mqtt: list[tuple[str, str]] = []
    by_stomp: list[tuple[str, str]] = []
    sensor, page = device(lab, by_mqtt), browser(lab, by_stomp)
    sensor.publish("plant/early", "before the setting", 1).wait_for_publish(PATIENCE_SECONDS)
    lab.walser("config", "set", "mqtt.amq.topic.filters=plant/#")
    time.sleep(1)
    for name, text, qos in (("home/door", "private", 1), ("plant/a/v1.2", "mqtt 0", 0), ("plant/a", "mqtt 1", 1), ("plant/a", "mqtt 2", 2)):
        sensor.publish(name, text, qos).wait_for_publish(PATIENCE_SECONDS)
    send(channel, "amq.topic", "office.door", "internal")
    send(channel, "amq.topic", "plant.b", "amqp")
    page.send("/topic/plant.c", "stomp")
    shared = [("plant/a/v1.2", "mqtt 0"), ("plant/a", "mqtt 1"), ("plant/a", "mqtt 2"), ("plant/b", "amqp"), ("plant/c", "stomp")]
    keyed = [("plant.a.v1/2", "mqtt 0"), ("plant.a", "mqtt 1"), ("plant.a", "mqtt 2"), ("plant.b", "amqp"), ("plant.c", "stomp"),
             ("office.door", "internal")]
    wanted = sorted([*shared, ("plant/early", "before the setting"), ("home/door", "private")])
    settles("what MQTT gets", lambda: sorted(by_mqtt), wanted)
    destinations = [(f"/topic/{key.replace('/', '%2F')}", text) for key, text in keyed]
    settles("what STOMP gets", lambda: sorted(by_stomp), sorted(destinations))
    got = [channel.basic_get("all", True) for _ in keyed]
    expect("what AMQP gets", sorted((method.exchange, method.routing_key, body.decode()) for method, _, body in got if method),
           sorted(("amq.topic", *it) for it in keyed))
    page.disconnect()
    channel.queue_unbind("all", "amq.topic", "#")
    # A publisher with `mandatory` would get an exception if only queues counted as receivers.
    channel.basic_publish("amq.topic", "plant.d", "only mqtt", mandatory=True)
    settles("what MQTT gets without a queue", lambda: sorted(by_mqtt), sorted([*wanted, ("plant/d", "only mqtt")]))
    expect("further copies", drain(channel, "all"), [])
