"""Creates the streams and consumers of JetStream. The driver has no clients installed, so it speaks NATS itself."""

import json
import socket
import time
from typing import Any

from faults.contract import logins
from faults.contract.machine import Machine
from faults.contract.outside import NATS_PORT
from faults.contract.ways import table

# A node waits 8 seconds for a stream's leader before it answers with `UNAVAILABLE`.
ANSWER_SECONDS = 20
UNAVAILABLE = 10008
ATTEMPTS_MAX = 5
# A message that a dead connection has taken along is delivered again after so long.
ACK_WAIT_SECONDS = 3
NANOSECONDS_PER_SECOND = 10**9


def provide(node: Machine, name: str, max_ack_pending: int) -> None:
    """Creates a stream with a replica on each node, and its durable pull consumer of the same name; raises OSError.

    Both may exist. The readers only bind to the consumer, so they cannot replace one that the broker has lost.
    """
    stream = {"name": name, "subjects": [f"{name}.>"], "num_replicas": len(node.setup.join),
              "max_msg_size": table.MESSAGE_BYTES_MAX}
    _create(node, f"STREAM.CREATE.{name}", stream)

    consumer = {"durable_name": name, "ack_policy": "explicit", "ack_wait": ACK_WAIT_SECONDS * NANOSECONDS_PER_SECOND,
                "max_ack_pending": max_ack_pending}
    _create(node, f"CONSUMER.DURABLE.CREATE.{name}.{name}", {"stream_name": name, "config": consumer})


def _create(node: Machine, endpoint: str, body: dict[str, Any]) -> None:
    for _ in range(ATTEMPTS_MAX):
        error = _request(node, f"$JS.API.{endpoint}", json.dumps(body)).get("error")
        if not error:
            return
        if error.get("err_code") != UNAVAILABLE:
            break
        time.sleep(0.5)
    raise OSError(f"{endpoint}: {error}")


def _request(node: Machine, subject: str, payload: str) -> Any:
    login = json.dumps({"verbose": False, "user": "admin", "pass": logins.PASSWORD})
    with socket.create_connection((node.host, NATS_PORT), ANSWER_SECONDS) as connection, connection.makefile("rb") as lines:
        inbox = f"_INBOX.driver{connection.getsockname()[1]}"
        connection.sendall(f"CONNECT {login}\r\nSUB {inbox} 1\r\nPUB {subject} {inbox} {len(payload)}\r\n{payload}\r\n".encode())
        for line in lines:
            if line.startswith(b"MSG "):
                return json.loads(lines.read(int(line.split()[-1])))
            if line.startswith(b"-ERR"):
                raise OSError(f"{subject}: {line.decode().strip()}")
            if line.startswith(b"PING"):
                connection.sendall(b"PONG\r\n")
    raise ConnectionError(f"{subject}: the connection has ended")
