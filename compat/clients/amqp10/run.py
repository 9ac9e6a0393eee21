"""Checks AMQP 1.0 and JMS on one node and on three, and runs the same scenarios against Artemis and RabbitMQ.

It installs what it needs. Logs are in target/checks/amqp10. A complete run writes docs/results/amqp10.json.
"""

import sys
from contextlib import ExitStack
from functools import partial
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parents[1]))

from clients.amqp10 import jms
from harness import artemis, rabbitmq
from harness.suite import Ports, Program, Suite, node_program, pinned, python_program


def rhea() -> list[str]:
    """The command for rhea's program, which starts pika's."""
    python, script = python_program(HERE / "pika_app.py")
    return ["env", f"PYTHON={python}", f"PIKA_APP={script}", *node_program(HERE / "node")]


PROGRAMS = {
    "jms": Program(f"Qpid JMS {pinned(jms.SOURCES / 'pom.xml', 'qpid-jms-client')}", jms.command, "amqp", "artemis"),
    "proton": Program(f"Qpid Proton for Python {pinned(HERE / 'requirements.txt', 'python-qpid-proton')}",
                      partial(python_program, HERE / "proton_app.py"), "amqp", "amqp"),
    "rhea": Program(f"rhea {pinned(HERE / 'node' / 'package.json', 'rhea')}", rhea, "amqp", "amqp"),
}
PEERS = f"Artemis {artemis.VERSION} for Qpid JMS, and RabbitMQ {rabbitmq.VERSION} for Proton and rhea, which use its addresses"


def start_peers(work: Path, cleanup: ExitStack, wanted: set[str]) -> Ports:
    """Starts the peers that the chosen clients need."""
    ports = {}
    if "artemis" in wanted:
        ports["artemis"] = [artemis.start(work / "artemis", cleanup)]
    if "amqp" in wanted:
        ports["amqp"] = [rabbitmq.start(work / "rabbitmq", cleanup).ports["amqp"]]
    return ports


if __name__ == "__main__":
    Suite("amqp10", PROGRAMS, artemis.TOOL.ready, start_peers, ("jms", jms.failover), PEERS).main(__doc__)
