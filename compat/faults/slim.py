"""A cluster in which two of three nodes are built without AMQP; `cargo xtask full slim` runs it with such a binary."""

import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from harness import brokers, install
from harness.lab import Lab, expect, until

REASON = "the cluster uses amqp, which this build lacks"
USAGE = 2


def check(slim: Path, cleanup: ExitStack) -> None:
    """The first queue stops no node. Afterwards, such a node starts only with a whole build."""
    lab = Lab(install.RUNS / "slim", 3, cleanup, [])
    _, second, third = lab.nodes
    for node in lab.nodes:
        node.settings["http.listeners"] = ""
    second.binary = third.binary = slim
    lab.brokers.start()
    subprocess.run([brokers.Broker.binary, "amqp", "queue", "declare", "jobs", "-b", lab.nodes[0].bootstrap], check=True)
    until("the errors of both nodes", lambda: all(REASON in it.log.read_text() for it in (second, third)))
    lab.walser("topic", "produce", "orders", stdin="one\n")
    expect("a node that has ended", lab.brokers.ended(), None)

    third.stop()
    refused = subprocess.run(third.command(), capture_output=True, text=True, timeout=120, check=False)
    expect("the refused start", (refused.returncode, REASON in refused.stderr, "is ready" in refused.stdout), (USAGE, True, False))
    third.binary = brokers.Broker.binary
    third.start()
    lab.brokers.settle()
    expect("the records", [it["value"] for it in lab.walser("topic", "consume", "orders", "--from", "start", "--max", "1")], ["one"])


if __name__ == "__main__":
    with ExitStack() as stack:
        check(Path(sys.argv[1]).resolve(), stack)
    print("slim: ok")
