"""A crowd stops reading large messages. The node has to stay within its memory, and healthy clients have to go on.

A healthy consumer of each kind joins last, as the same user, and has to get a large message of its own topic. The crowd itself is
served only as fast as the node closes its members, which takes minutes for all kinds together.

The latency of a healthy client with small messages is printed, and not judged. It is measured under the same writes, first without the crowd.
"""

import selectors
import socket
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

from faults.bounds import crowd, frames
from faults.bounds.node import HOST, AllProtocolsNode, until

MESSAGES_PER_SECOND = 20
# The topic of the healthy consumer of each kind.
TOPICS = {kind: f"healthy-{kind}" for kind in crowd.KINDS}
# It covers the 30 seconds that a stalled consumer of a queue may keep its room.
SERVED_SECONDS = 60


def measure(node: AllProtocolsNode, seconds: int) -> tuple[float, int]:
    """The 99th percentile from a publish to its delivery over MQTT in milliseconds, and the most memory meanwhile."""
    def write() -> None:
        for number in range(seconds * MESSAGES_PER_SECOND):
            time.sleep(max(began + number / MESSAGES_PER_SECOND - time.monotonic(), 0))
            large.sendall(packet)
            until(large, b"\x40")

    times, most, packet = [], 0, frames.mqtt_publish(f"{crowd.TOPIC}/key", b"x" * crowd.MESSAGE_BYTES)
    with node.connect("mqtt") as client, node.connect("mqtt") as large, ThreadPoolExecutor(1) as pool:
        large.sendall(frames.mqtt_connect("large"))
        client.sendall(frames.mqtt_connect("healthy") + frames.mqtt(0x82, b"\0\1\0" + frames.sized("healthy", 2) + b"\0"))
        until(client, b"\x90")
        began = time.monotonic()
        writing = pool.submit(write)
        while not writing.done():
            sent = time.monotonic()
            client.sendall(frames.mqtt_publish("healthy", b"ping"))
            assert b"ping" in until(client, b"ping"), "a healthy client gets nothing"
            times.append(time.monotonic() - sent)
            most = max(most, node.memory_bytes())
            time.sleep(0.005)
        writing.result()
    return 1000 * statistics.quantiles(times, n=100)[98], most


def readable(clients: list[socket.socket]) -> list[socket.socket]:
    """Waits two seconds at most. `select` cannot take the descriptors that follow those of a large crowd."""
    with selectors.DefaultSelector() as selector:
        for client in clients:
            selector.register(client, selectors.EVENT_READ, client)
        return [key.data for key, _ in selector.select(2)]


def starved(node: AllProtocolsNode) -> dict[str, bytes]:
    """The kinds whose new consumer reads its socket, and still gets no large message. Each has its first bytes, which show a refusal."""
    with ExitStack() as stack:
        waiting = {stack.enter_context(node.connect(port)): kind for kind, (port, _) in crowd.KINDS.items()}
        for client, kind in waiting.items():
            client.sendall(crowd.KINDS[kind][1](TOPICS[kind], TOPICS[kind]) + (frames.GRPC_WIDE_WINDOWS if kind == "rocketmq" else b""))
        missing, closed = dict.fromkeys(waiting, crowd.MESSAGE_BYTES), []
        first_bytes: dict[str, bytes] = {}
        publisher = stack.enter_context(node.connect("mqtt"))
        publisher.sendall(frames.mqtt_connect("publisher"))
        deadline = time.monotonic() + SERVED_SECONDS
        while waiting and time.monotonic() < deadline:
            # Some kinds get only what is sent after their subscription.
            for kind in waiting.values():
                publisher.sendall(frames.mqtt_publish(f"{TOPICS[kind]}/key", b"x" * crowd.MESSAGE_BYTES))
                until(publisher, b"\x40")
            while waiting and (ready := readable(list(waiting))):
                for client in ready:
                    more = client.recv(1 << 20)
                    first_bytes.setdefault(waiting[client], more[:40])
                    missing[client] -= more.count(b"x")
                    if not more:
                        closed.append(waiting.pop(client))
                    elif missing[client] <= 0:
                        del waiting[client]
                        client.close()
        return {kind: first_bytes.get(kind, b"") for kind in [*closed, *waiting.values()]}


def check(kinds: list[str], count: int, seconds: int) -> str:
    """Returns the figures; raises AssertionError."""
    node = AllProtocolsNode("memory", {"mqtt.rules": ",".join([crowd.RULE, *(f"{it}/={it}" for it in TOPICS.values())])})
    try:
        for topic in TOPICS.values():
            crowd.provide(node.web, node.walser, topic)
        alone, _ = measure(node, seconds // 2)
        with closing(crowd.Crowd(HOST, node.ports, kinds, count)) as clients:
            time.sleep(1)
            crowded, most = measure(node, seconds)
            unserved, began = clients.unserved(), time.monotonic()
            left_out = starved(node)
            waited = time.monotonic() - began
        peak = max(most, node.memory_bytes("VmHWM") - node.memory_bytes("RssFile"))
        figures = (f"{peak / 1e6:.0f} MB, p99 {crowded:.1f} ms beside {alone:.1f} ms alone, {waited:.1f} s for large messages, "
                   f"{node.refusals()} refusals")
        assert not left_out, f"no message has reached a healthy consumer of {left_out}: {figures}"
        # Otherwise the crowd would hold nothing.
        assert len(unserved) < len(kinds) or not kinds, f"no message has reached {unserved}"
        assert peak < crowd.MEMORY_BYTES_MAX, figures
        return figures
    finally:
        node.kill()
