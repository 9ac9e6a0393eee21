"""Saves the results of a complete run in docs/results/rocketmq.json."""

from clients.rocketmq.apps import HERE
from harness.results import FAILED, LACKING, PASSED, Row, publish
from harness.suite import pinned

# The file that pins the version of each client, and the text before it.
PINS = {
    "java": ("java/pom.xml", "rocketmq-client-java"),
    "go": ("go/go.mod", "rocketmq-clients/golang/v5"),
    "python": ("requirements.txt", "rocketmq-python-client"),
    "node": ("node/package.json", "rocketmq-client-nodejs"),
    "rust": ("rust/Cargo.lock", 'name = "rocketmq"'),
}
FLOWS = {
    "types": "all types of messages and consumers, retries, dead letters",
    "lite": "lite topics, also after a crash",
    "failover": "each node is killed, and one restarted",
    "signed": "signed requests",
}


def write(passed: dict[tuple[str, int], bool]) -> None:
    """Takes the results by check and number of nodes. A run leaves out only the flows that a client lacks."""
    def row(flow: str, client: str) -> Row:
        path, before = PINS[client]
        title, check = f"{client.title()} {pinned(HERE / path, before)}", f"{flow}-{client}"
        if (check, 1) not in passed:
            return Row(title, FLOWS[flow], LACKING, LACKING, note=f"It has no {FLOWS[flow].partition(',')[0]}")
        return Row(title, FLOWS[flow], PASSED if passed[check, 1] else FAILED, PASSED if passed[check, 3] else FAILED)

    publish("rocketmq", [row(flow, client) for flow in FLOWS for client in PINS])
