"""A crowd stops reading large messages. The node has to stay within its memory, and a healthy client has to go on.

The latency of that client is printed, and not judged. It is measured under the same writes, first without the crowd.
"""

import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from bounds import crowd, frames
from bounds.node import HOST, Node, until

MESSAGES_PER_SECOND = 20


def measure(node: Node, seconds: int) -> tuple[float, int]:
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


def check(kinds: list[str], count: int, seconds: int) -> str:
    """Returns the figures; raises AssertionError."""
    node = Node("memory", {})
    try:
        alone, _ = measure(node, seconds // 2)
        with closing(crowd.Crowd(HOST, node.ports, kinds, count)) as clients:
            time.sleep(1)
            crowded, most = measure(node, seconds)
            unserved = clients.unserved()
        peak = max(most, node.memory_bytes("VmHWM") - node.memory_bytes("RssFile"))
        figures = f"{peak / 1e6:.0f} MB, p99 {crowded:.1f} ms beside {alone:.1f} ms alone, {node.refusals()} refusals"
        # In a crowd of all kinds, some are still in line. Each has a check of its own.
        assert len(unserved) < len(kinds), f"no message has reached {unserved}"
        assert peak < crowd.MEMORY_BYTES_MAX, figures
        return figures
    finally:
        node.kill()
