"""Checks STOMP on one node and on three, and runs the same scenarios against RabbitMQ.

It installs what it needs. Logs are in target/checks/stomp. A complete run writes docs/results/stomp.json.
"""

import sys
from contextlib import ExitStack
from functools import partial
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parents[1]))

from failover import failover

from harness import rabbitmq
from harness.suite import Ports, Program, Suite, node_program, pinned, python_program

PROGRAMS = {
    "frames": Program("Single frames", partial(python_program, HERE / "frames_app.py"), "stomp", "stomp"),
    "python": Program(f"stomp.py {pinned(HERE / 'requirements.txt', 'stomp.py')}",
                      partial(python_program, HERE / "python_app.py"), "stomp", "stomp"),
    "node": Program(f"stomp.js {pinned(HERE / 'node' / 'package.json', 'stompjs')} over WebSocket",
                    partial(node_program, HERE / "node"), "stomp", "web-stomp"),
}


def start_peers(work: Path, cleanup: ExitStack, wanted: set[str]) -> Ports:
    """Starts RabbitMQ."""
    peer = rabbitmq.start(work / "rabbitmq", cleanup, ["amqp", *sorted(wanted)])
    return {protocol: [port] for protocol, port in peer.ports.items()}


if __name__ == "__main__":
    Suite("stomp", PROGRAMS, lambda: None, start_peers, ("frames", failover), f"RabbitMQ {rabbitmq.VERSION}").main(__doc__)
