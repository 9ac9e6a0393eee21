"""Names and headers of every protocol stay text in the terminal, the log and the metrics."""

import os
import re
import time
from contextlib import ExitStack

from faults.bounds import crowd, frames, sizes
from faults.bounds.frames import sized
from faults.bounds.node import AllProtocolsNode

# MQTT and subjects forbid control characters, but not the one that turns the direction of the text.
MILD = 'MARK\u202e"\\<b'
WILD = MILD + "\x1b]0;x\x07\x9b2J\r\nforged 1"
HARMFUL = re.compile("[\x07\x1b\x9b\r\u202e]|^forged", re.MULTILINE)
SAMPLE = re.compile(r'#.*|\w+(\{(\w+="([^"\\]|\\.)*",?)*\})? \S+')
SENT = {
    "mqtt": [frames.mqtt_connect(MILD) + frames.mqtt_subscribe(MILD, f"$share/{MILD}/a") + frames.mqtt_publish(MILD, WILD.encode(), b"", True),
             frames.mqtt_connect(WILD)],
    "amqp": [frames.AMQP_OPEN + frames.amqp_method((50, 10), bytes(2) + sized(WILD, 1) + b"\2" + bytes(4))
             + frames.amqp_method((40, 10), bytes(2) + sized(WILD, 1) + sized("topic", 1) + bytes(5))
             + frames.amqp_method((50, 20), bytes(2) + sized(crowd.TOPIC, 1) + sized("amq.topic", 1) + sized(WILD, 1) + bytes(5))
             + frames.amqp_consume(crowd.TOPIC, WILD),
             frames.AMQP_OPEN + frames.amqp_method((40, 10), bytes(2) + sized("e", 1) + sized(WILD, 1) + bytes(5))],
    "stomp": [frames.STOMP_OPEN + f"SEND\ndestination:{WILD}\n\n\0".encode()],
    "nats": [frames.NATS_OPEN + f"SUB {MILD} {MILD} 1\r\n{WILD}\r\n".encode()],
    "remoting": [frames.remoting(14, {"consumerGroup": WILD, "topic": WILD, "queueId": 0}), sizes.classic(properties=f"KEYS\1{WILD}\2")],
    "rocketmq": [frames.GRPC_OPEN + frames.grpc(1, "QueryRoute", "texts", frames.field(1, frames.field(2, WILD)))],
}
# Each has to show such a name.
COMMANDS = [("mqtt", "clients"), ("mqtt", "describe", MILD), ("mqtt", "retained", "#"), ("mqtt", "tree"), ("amqp", "queues"),
            ("amqp", "exchanges"), ("amqp", "bindings"), ("amqp", "consumers")]


def check() -> str:
    """Raises AssertionError."""
    os.environ["WALSER_LOG"] = "debug"
    node = AllProtocolsNode("texts", {})
    del os.environ["WALSER_LOG"]
    with ExitStack() as stack:
        stack.callback(node.kill)
        for protocol, requests in SENT.items():
            for request in requests:
                stack.enter_context(node.connect(protocol)).sendall(request)
        time.sleep(2)
        outputs = {" ".join(it): node.walser(*it) for it in COMMANDS} | {"the log": node.logged()}
        for name, text in outputs.items():
            assert "MARK" in text, f"{name} does not show the name"
            found = HARMFUL.search(text)
            assert not found, f"{name} has {text[max(found.start() - 80, 0):found.end()]!r}"
        broken = [it for it in node.web("GET /metrics").split("\n") if it and (it.startswith("forged") or not SAMPLE.fullmatch(it))]
        assert not broken, f"the metrics have {broken}"
        return f"{len(outputs)} outputs and the metrics"
