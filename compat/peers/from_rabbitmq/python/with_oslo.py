"""Runs oslo.messaging with quorum queues and stream fanout, and prints the results as one JSON object.

The argument is the broker's URL.
"""

import json
import logging
import sys
import time
from queue import Queue
from typing import Any

import oslo_messaging
from oslo_config import cfg

WAIT_SECONDS = 20
OPTIONS = {"rabbit_quorum_queue": True, "rabbit_transient_quorum_queue": True, "rabbit_stream_fanout": True,
           "rabbit_qos_prefetch_count": 2}
HANDLED: Queue[str] = Queue()


class Endpoint:
    """The methods of one RPC server, or of the listener for notifications."""

    def __init__(self, host: str) -> None:
        self.host = host

    def add(self, _context: object, left: int, right: int) -> int:
        """Raises a TypeError for a text and a number."""
        return left + right

    def note(self, _context: object, text: str) -> None:
        """Records a cast."""
        HANDLED.put(f"{self.host} {text}")

    def info(self, _context: object, publisher: str, event: str, payload: object, _metadata: object) -> None:
        """Records a notification."""
        HANDLED.put(f"{publisher} {event} {payload}")


def handled(count: int) -> list[str]:
    """The next records. Each host's stay in their order."""
    return sorted((HANDLED.get(timeout=WAIT_SECONDS) for _ in range(count)), key=lambda it: it.split()[0])


def serve(transport: Any, host: str) -> Any:
    """Starts an RPC server, and waits until it answers."""
    target = oslo_messaging.Target(topic="compute", server=host)
    server = oslo_messaging.get_rpc_server(transport, target, [Endpoint(host)])
    # One thread keeps the order of the casts.
    server.start(override_pool_size=1)
    oslo_messaging.get_rpc_client(transport, target, timeout=WAIT_SECONDS).call({}, "add", left=0, right=0)
    return server


def main() -> None:
    """Calls, casts, fans out and notifies."""
    logging.basicConfig(level=logging.WARNING)
    url = sys.argv[1].replace("amqp:", "rabbit:") + "/"
    cfg.CONF([], default_config_files=[], default_config_dirs=[])
    # The first transport registers the driver's options.
    oslo_messaging.get_rpc_transport(cfg.CONF, url).cleanup()
    for name, value in OPTIONS.items():
        cfg.CONF.set_override(name, value, group="oslo_messaging_rabbit")
    transport = oslo_messaging.get_rpc_transport(cfg.CONF, url)

    servers = [serve(transport, host) for host in ("one", "two")]
    client = oslo_messaging.get_rpc_client(transport, oslo_messaging.Target(topic="compute"), timeout=WAIT_SECONDS)
    found: dict[str, Any] = {"call": client.call({}, "add", left=2, right=3)}
    try:
        client.call({}, "add", left=2, right="x")
    except TypeError as error:
        found["error"] = str(error).splitlines()[0]
    client.prepare(server="two").cast({}, "note", text="direct")
    found["cast"] = handled(1)

    for number in range(5):
        client.prepare(fanout=True).cast({}, "note", text=str(number))
        found[f"fanout {number}"] = handled(2)
    # A server that joins starts at the stream's last chunk.
    servers.append(serve(transport, "three"))
    found["late server"] = handled(1)

    notifications = oslo_messaging.get_notification_transport(cfg.CONF, url)
    servers.append(oslo_messaging.get_notification_listener(notifications, [oslo_messaging.Target(topic="events")], [Endpoint("")]))
    servers[-1].start()
    oslo_messaging.Notifier(notifications, "compute.one", driver="messagingv2", topics=["events"]).info({}, "started", {"id": 7})
    found["notification"] = handled(1)

    time.sleep(1)
    found["further messages"] = HANDLED.qsize()
    for server in servers:
        server.stop()
        server.wait()
    print(json.dumps(found))


if __name__ == "__main__":
    main()
