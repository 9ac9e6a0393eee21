"""Saves the results of complete runs in docs/results, and renders docs/compatibility.md and docs/contract.md from them.

The files have no path or duration, and only the contract's has a date. So another run of a suite with the same results changes nothing.
After you edit a text here, `python3 -m harness.results` in compat/ renders both pages again.
"""

import json
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NamedTuple

from harness import install
from harness.lab import PEER, table

DOCS = install.ROOT / "docs"
PASSED, FAILED, LACKING = "passed", "failed", "n/a"


class Row(NamedTuple):
    """One check with one client. An empty result means that the check did not run there."""

    client: str
    check: str
    one_node: str = ""
    three_nodes: str = ""
    peer: str = ""
    group: str = ""
    name: str = ""
    # Why the check does not apply, what it leaves out, or how it failed.
    note: str = ""
    # The numbers of the standard's statements that the check covers.
    statements: str = ""


class Section(NamedTuple):
    """The text above the table of a suite. `{peer}` comes from its JSON file."""

    heading: str
    method: str


COMPATIBILITY = """# Compatibility

<!-- Rendered from results/*.json by compat/harness/results.py; do not edit. -->

These unmodified clients were tested against Walser. `41/41` means that 41 checks ran and all passed. The column *peer* shows the same checks
against the protocol's usual broker. Not every client runs every check: each JSON file lists the checks, and the limits of each client.
On three nodes, the suites also kill nodes while clients send. [compat/README.md](../compat/README.md) explains how to run them.
[What has been checked](checks.md) has the date and the commit of each suite's last run.
"""
SECTIONS = {
    "kafka": Section("Kafka", """\
Every client writes records, reads them back and compares them byte by byte. The checks cover topics, codecs, groups, transactions,
restarts and errors. `kafka-tools` stands for Kafka's command-line tools.

Some clients have faults of their own. kafka-go returns the records of aborted transactions. After CORRUPT_MESSAGE, aiokafka, kafkajs and
franz-go retry forever, and kafka-go may stop without an error. platformatic cannot read snappy-java's framing, and kafka-go rejects
the lz4 of aiokafka and rskafka. If a leader changes during a `send` to several partitions, kafkajs can report success without
writing some of them. So send to one partition in each call, as the checks do. A consumer of librdkafka 2.16 can deadlock if a broker
leaves just after it has become a leader ([issue 5476](https://github.com/confluentinc/librdkafka/issues/5476)). It then returns no records, no
error and no statistics, and the application has to create a new one."""),
    "rocketmq": Section("RocketMQ", """\
The checks cover all types of messages and consumers, and signed requests. The Rust client has no lite topics, push consumer, recall or
priority."""),
    "rocketmq-remoting": Section("RocketMQ Remoting", "The Java rows include `mqadmin`. The peer is {peer}."),
    "mqtt": Section("MQTT", "Single packets check the numbered statements of the standards. The peer is {peer}."),
    "amqp": Section("AMQP 0-9-1", """\
Each client declares, publishes with confirms, consumes and answers a request. Further checks compare errors by code and text.
The peer is {peer}."""),
    "amqp10": Section("AMQP 1.0 and JMS", """\
The checks cover message types, queues, topics, selectors, transactions, outcomes and credit. The peer is {peer}."""),
    "stomp": Section("STOMP", "The checks cover STOMP 1.0, 1.1 and 1.2. The peer is {peer}."),
    "nats": Section("NATS", """\
Each client publishes, subscribes, requests, serves and hosts durable counters. The peer is {peer}, which skips what only
Walser has. nats-py drains with `pending_size=1`, because otherwise it can lose a request, also on nats-server."""),
}
CONTRACT = """# The contract

<!-- Rendered from results/contract.json by compat/harness/results.py; do not edit. -->

The contract is a test of Walser's delivery guarantees. Unmodified clients of all protocols use a cluster of three nodes at once, while
an *event* such as a crash or a full disk disturbs it. Each client and its settings form a *workload*.
A *cell* is one guarantee for one workload under one event.

In the last complete run, **{right:,} cells passed and {wrong:,} failed**. Another {exempt:,} did not apply. A cell that applies but
was not tested counts as failed. {run}
{failures}
[contract.json](results/contract.json) describes each event, and has the counts and the reason for each cell that does not apply.
`cargo xtask contract` [runs all events](../compat/README.md#the-contract), and CI runs {quick}.

## Guarantees

{rules}
An operator *discards* messages by deleting their topic or restoring an old backup, for example.
For each guarantee, the test has caught a bug that was planted on purpose.

## Workloads

The test's options and its JSON file call a workload a `way`, and a guarantee a `rule`.

{ways}
## Events

{events}
A `recover-` event restores from an old backup, or from a node that is behind. An event on files removes, truncates or damages the indexes and
checkpoints of one replica. Neighbours are other clients that misbehave.

## Special cases

| protocol or feature | what the contract allows |
|---|---|
| MQTT, AMQP, STOMP, RocketMQ Remoting | The broker does not confirm a consumer's acknowledgement. If the node fails within seconds, the message can be redelivered. |
| MQTT, NATS | A subscription skips the messages that its user may not read, and a session ends when its user is deleted. These messages count as discarded. |
| NATS | A subscription begins at the end of its topic, so the workload reads earlier events over HTTP. |
| RocketMQ Remoting | The test restarts the client when its node fails. |
| Kafka consumer groups, RocketMQ Remoting, HTTP | Their consumers do not compete for single messages: each reads whole partitions. |
| more partitions | A key can move to another partition, so its order is not kept across the change. |
"""


def outcome(found: Mapping[tuple[str, int], str], key: str, client: str, check: str, **more: str) -> Row:
    """The row of the check that has this key in `Outcomes.found`."""
    one, three, peer = ("" if (key, size) not in found else FAILED if found[key, size] else PASSED for size in (1, 3, PEER))
    return Row(client, check, one, three, peer, **more)


def publish(suite: str, rows: Iterable[Row], **head: object) -> bool:
    """Saves the rows of a compatibility suite, as `save` does."""
    return save(suite, head | {"rows": [{key: value for key, value in it._asdict().items() if value} for it in rows]})


def as_json(document: Mapping[str, object]) -> str:
    """JSON with a row on each line."""
    def field(value: object) -> str:
        if isinstance(value, list):
            return "[\n" + ",\n".join(json.dumps(it, ensure_ascii=False) for it in value) + "\n]"
        return json.dumps(value, ensure_ascii=False)

    return "{\n" + ",\n".join(f'"{key}": {field(value)}' for key, value in document.items()) + "\n}\n"


def save(suite: str, document: Mapping[str, object]) -> bool:
    """Writes a suite's JSON file, and renders the pages. Returns whether a file has changed."""
    return _write(f"results/{suite}.json", as_json(document)) | render()


def render() -> bool:
    """Writes both pages. Returns whether one has changed."""
    return _write("compatibility.md", compatibility()) | _write("contract.md", contract())


def _write(name: str, text: str) -> bool:
    path = DOCS / name
    if path.exists() and path.read_text(encoding="utf-8") == text:
        return False
    path.write_text(text, encoding="utf-8")
    return True


def _load(suite: str) -> Any:
    return json.loads((DOCS / "results" / f"{suite}.json").read_text(encoding="utf-8"))


def _listed(items: Iterable[str]) -> str:
    *first, last = items
    return f"{', '.join(first)} and {last}" if first else last


def _score(results: list[str]) -> str:
    passed, failed = results.count(PASSED), results.count(FAILED)
    return f"**{passed}/{passed + failed}**" if failed else f"{passed}/{passed}" if passed else "–"


def _clients(rows: list[Row]) -> str:
    """A line for each client. Empty columns are left out."""
    lines = [["client", "one node", "three nodes", "peer"]]
    for client in dict.fromkeys(it.client for it in rows):
        own = [it for it in rows if it.client == client]
        scores = (_score(list(results)) for results in zip(*((it.one_node, it.three_nodes, it.peer) for it in own)))
        lines.append([client, *scores])
    used = [column for column in zip(*lines) if set(column[1:]) != {"–"}]
    return table([list(line) for line in zip(*used)])


def _failures(rows: list[Row]) -> Iterator[str]:
    """The checks that Walser failed."""
    for row in rows:
        if places := [where for where, it in (("one node", row.one_node), ("three nodes", row.three_nodes)) if it == FAILED]:
            yield f"**Fails on {_listed(places)}**, {row.client}: {row.check}" + (f" ({row.note})" if row.note else "")


def compatibility() -> str:
    """The text of docs/compatibility.md."""
    parts = [COMPATIBILITY]
    for suite, section in SECTIONS.items():
        document = _load(suite)
        rows = [Row(**it) for it in document["rows"]]
        method = section.method.format(peer=document.get("peer"))
        parts += [f"## {section.heading}\n", f"{method} See [{suite}.json](results/{suite}.json).\n", _clients(rows),
                  "".join(f"- {it}\n" for it in _failures(rows))]
    return "\n".join(filter(None, parts))


def contract() -> str:
    """The text of docs/contract.md. An event's row has a list for each verdict, with an entry for each rule."""
    document = _load("contract")
    events, rules = document["rows"], document["rules"]

    def grouped(rows: list[Any], name: str, by: str) -> str:
        groups = {group: ", ".join(f"`{it[name]}`" for it in rows if it[by] == group) for group in (it[by] for it in rows)}
        return "".join(f"- **{group.capitalize()}**: {names}\n" for group, names in groups.items())

    failures = "".join(f"- **Guarantee {rule['rule']} is broken** under `{it['event']}` for {_listed(ways)}.\n"
                       for it in events for rule, ways in zip(rules, it["wrong"], strict=True) if ways)
    return CONTRACT.format(
        right=sum(sum(it["right"]) for it in events), wrong=sum(len(ways) for it in events for ways in it["wrong"]),
        exempt=sum(sum(it["exempt"]) for it in events), failures=failures and f"\n{failures}", run=document["run"],
        quick=_listed(f"`{it}`" for it in document["quick"]), rules="".join(f"{it['rule']}. {it['says']}\n" for it in rules),
        ways=grouped(document["ways"], "way", "promise"), events=grouped(events, "event", "kind"))


if __name__ == "__main__":
    render()
