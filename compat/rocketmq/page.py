"""Writes the results of a complete run into docs/compatibility-rocketmq.md."""

import re

from apps import HERE

from harness import install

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
HEAD = """# Compatibility of RocketMQ clients

<!-- Written by `cargo xtask full rocketmq`; do not edit. -->

What the official RocketMQ 5 clients do against Walser, unmodified. In all flows but the last, a Kafka client reads and
writes too. [The guide](guide/rocketmq.md) has the differences from Apache RocketMQ.

Each cell has the result on one node and on three. ✓: passed. ✗: failed. n/a: the client does not have this.
The Rust client also has no push consumer, recall or priority.
"""


def write(passed: dict[tuple[str, int], bool]) -> None:
    """Takes the results by check and number of nodes."""
    def title(client: str) -> str:
        path, before = PINS[client]
        return f"{client.title()} " + str(re.findall(before + r"\D+([\d.]+)", (HERE / path).read_text())[0])

    def cell(check: str) -> str:
        return " ".join("✓" if passed[check, size] else "✗" for size in (1, 3)) if (check, 1) in passed else "n/a"

    rows = [["flow", *map(title, PINS)], ["---"] * (1 + len(PINS))]
    rows += [[text, *(cell(f"{flow}-{client}") for client in PINS)] for flow, text in FLOWS.items()]
    table = "".join(f"| {' | '.join(row)} |\n" for row in rows)
    (install.ROOT / "docs" / "compatibility-rocketmq.md").write_text(f"{HEAD}\n{table}")
