"""Events of neighbours: other clients of the same nodes behave badly."""

import base64
import socket
import time
from collections.abc import Callable
from contextlib import closing

from faults.bounds import crowd, frames, publishers
from faults.contract import guarantees, history
from faults.contract.events.event import Event, aim_at
from faults.contract.machine import SETTINGS, Machine
from faults.contract.stage import Stage, Trouble

UNREAD = Trouble("", "", "walser_limit_refusals")
NO_TROUBLE = "The cluster has no trouble."
SMALL = (("queued.max.request.bytes", str(crowd.BUDGET_BYTES)), ("socket.request.max.bytes", str(20 << 20)),
         ("mqtt.rules", f"{SETTINGS['mqtt.rules']},{crowd.RULE}"))
# Headers that mean something to a protocol.
KNOWN_HEADERS = ("mqtt.qos", "mqtt.expires", "mqtt.client", "amqp.properties", "amqp.headers", "amqp.priority", "content-type",
                 "reply-to", "correlation-id", "rocketmq.tag", "rocketmq.keys", "a:b\r\n\0", "")


def prepare(stage: Stage) -> None:
    """The neighbours have a topic of their own."""
    crowd.provide(stage.nodes[0].web, stage.nodes[0].output)


def gather(stage: Stage, node: Machine, count: int) -> crowd.Crowd:
    """Puts the neighbours and all ways on one node. Another one leads, so that messages pass between nodes too."""
    stage.lead(stage.others(node)[0])
    stage.via(node)
    neighbours = crowd.Crowd(node.host, crowd.PORTS, [it for it in crowd.KINDS if it != "kafka"], count)
    neighbours.sockets |= crowd.Crowd(stage.others(node)[0].host, crowd.PORTS, ["kafka"], count).sockets
    time.sleep(2)
    return neighbours


def read_nothing(stage: Stage, node: Machine) -> None:
    """Together they ask for many times the budget."""
    with closing(gather(stage, node, 40)) as neighbours:
        for _ in range(4):
            crowd.send(node.web, 30)
            stage.go_on("beside clients that read nothing")
        stage.named(UNREAD, node)
        # The budget holds far fewer messages than there are consumers. All others wait in line, and may be all of one kind.
        stage.note(f"these kinds still wait: {sorted(neighbours.unserved())}")
        if unserved := neighbours.serve_in_turn(stage.patience):
            stage.blame(guarantees.BOUNDED, f"no message has reached {unserved}, although the other neighbours have left")


def settle_nothing(stage: Stage, node: Machine) -> None:
    """They read as fast as they can."""
    with closing(gather(stage, node, 2)) as neighbours:
        for count, size in [(2, crowd.MESSAGE_BYTES)] * 5 + [(20_000, 100)]:
            crowd.send(node.web, count, size)
            neighbours.read()
        stage.go_on("beside clients that settle nothing")
        stage.expire_and_rest()


def send_noise(stage: Stage, node: Machine) -> None:
    """Its key and its headers are bytes that no protocol expects."""
    noise = base64.b64encode(b"\xff\0\r\n#+* \xc3").decode()
    headers = [{"name": it, "value_base64": noise} for it in KNOWN_HEADERS]
    for topic in (it for way in stage.ways if way.name != "bulk" for it in way.topics()):
        node.web(f"POST topics/{topic}/records", {"records": [{"key_base64": noise, "value": history.NOISE, "headers": headers}]})
    stage.go_on("after a bad message")


def take_nothing(stage: Stage, node: Machine) -> None:
    """The queue, the groups, a session and a share have had a consumer."""
    lasting = frames.mqtt_connect("away", frames.LASTING) + frames.mqtt_subscribe(f"{crowd.TOPIC}/#", f"$share/away/{crowd.TOPIC}/#")
    with closing(gather(stage, node, 1)), socket.create_connection((node.host, crowd.PORTS["mqtt"])) as device:
        device.sendall(lasting)
        time.sleep(1)
    crowd.send(node.web, 100_000, 80)
    stage.go_on("beside messages that nobody takes")


def send_large(stage: Stage, node: Machine) -> None:
    """The halves of their messages are more than the budget, and each of them has to finish."""
    node.web(f"PATCH topics/{crowd.TOPIC}/settings", {"changes": {"max.message.bytes": str(2 * publishers.LARGE_BYTES)}})
    aim_at(stage, node)
    counts = dict.fromkeys(publishers.KINDS, 6) | {"amqp091": 24}
    for kind, failure in publishers.publish_together(node.host, counts, stage.patience).items():
        stage.blame(guarantees.GO_ON, f"a large message of {kind} does not finish: {failure}")
    stage.go_on("after large messages")


def event(name: str, about: str, play: Callable[[Stage, Machine], None], no_trouble: str = NO_TROUBLE) -> Event:
    """An event on a cluster with a small budget."""
    return Event(name, about, play, no_trouble, leaves_whole=False, settings=SMALL, prepare=prepare)


EVENTS = [
    event("unread", "Forty consumers of each protocol read nothing of their large messages.", read_nothing, ""),
    event("unsettled", "Consumers of each protocol settle none of 20,000 messages.", settle_nothing),
    Event("bad-message", "Each topic gets a message with a broken key and broken headers.", send_noise, NO_TROUBLE, leaves_whole=False),
    event("untaken", "100,000 messages wait, and nobody takes them.", take_nothing),
    event("large-messages", "Slow publishers of each protocol send several times the budget at once.", send_large),
]
