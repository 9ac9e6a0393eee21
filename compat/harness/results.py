"""Saves the results of complete runs in docs/results, and renders docs/compatibility.md and docs/contract.md from them.

The files have no time, path or duration, so another run with the same results changes nothing.
After you edit a text here, `python3 -m harness.results` in compat/ renders both pages again.
"""

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NamedTuple

from harness import install
from harness.lab import PEER, table

DOCS = install.ROOT / "docs"
PASSED, FAILED, LACKING = "passed", "failed", "n/a"
# Kafka's flows for one particular client. The page does not list them as limits of all the others.
SINGLE_CLIENT_FLOWS = {"admin", "cluster", "missing-dir", "perf", "verifiable"}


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
    """The text above the table of a suite. `{peer}` and `{tools}` come from its JSON file."""

    heading: str
    command: str
    method: str


COMPATIBILITY = """# Compatibility

<!-- Rendered from results/*.json by compat/harness/results.py; do not edit. -->

These unmodified clients were tested against Walser. `41/41` means that 41 checks ran and all passed; `–` means that none ran.
The *peer* is the protocol's usual broker, which takes the same checks. Each section shows the last complete run of its suite, and links
to the result of every check. [compat/README.md](../compat/README.md) explains how to run a part of a suite.
"""
SECTIONS = {
    "kafka": Section("Kafka", "compat", """\
Every client writes records, reads them back and compares them byte by byte. The checks cover topics, codecs, groups, transactions,
seeking, restarts and errors. In the check `interop` (the *interop row*), a client reads what all others wrote. A check is n/a if the client lacks the
feature, or if the check is only for the Java client or Kafka's tools.

`kafka-tools` stands for {tools}."""),
    "rocketmq": Section("RocketMQ", "full rocketmq", """\
The official RocketMQ 5 clients run four flows: all types of messages and consumers, lite topics, killed nodes, and signed requests.
In the first three, a Kafka client reads and writes too. The Rust client has no push consumer, recall or priority."""),
    "rocketmq-remoting": Section("RocketMQ Remoting", "full remoting", """\
The classic clients produce, consume, log in and survive killed nodes. The Java rows include the `mqadmin` of that release. The peer
is one broker of {peer}, on which the checks create retry topics beforehand. Java and Spring ask for routes, send
heartbeats and divide queues every 2 seconds; Go keeps its fixed intervals. Both servers check open transactions every second."""),
    "mqtt": Section("MQTT", "full mqtt", """\
An *exchange* uses each QoS, a wildcard, a retained message, a shared subscription, and a session that a new process resumes. In a
*failover*, each node is killed in turn between messages with QoS 2. Single packets check the numbered statements of the OASIS standards.
The peer is {peer}; [the guide](guide/mqtt.md) explains where it differs."""),
    "amqp": Section("AMQP 0-9-1", "full amqp", """\
Each client's *program* declares, publishes with confirms, consumes, acknowledges, and answers a request. Celery's runs tasks with a
countdown, a retry and results over `rpc://`. In a *failover*, each node is killed in turn, and every confirmed message must arrive.
Further scenarios connect to the nodes in turn, and compare errors by code and text, and bad frames by code. The peer is {peer}."""),
    "amqp10": Section("AMQP 1.0 and JMS", "full amqp10", """\
The scenarios cover message types, queues, topics, selectors, transactions, outcomes and credit. Each node is also killed in turn while
Qpid JMS uses a `failover:` URL, and every message whose send has returned must arrive.
The peer is {peer}."""),
    "stomp": Section("STOMP", "full stomp", """\
The scenarios cover STOMP 1.0, 1.1 and 1.2. Each node is also killed in turn while a client sends, and every message with a receipt must
survive. The peer is {peer}."""),
    "nats": Section("NATS", "full nats", """\
Each client publishes, subscribes, requests, serves, and hosts durable counters. Further scenarios cover frames, limits, actors, stored
events, permissions and failures; they connect to the nodes in turn. The peer is {peer}, which skips what only Walser has.

The `nats` tool cannot compute a state, so it calls counters that nats-py hosts. nats-py drains with `pending_size=1`. By default it sends
its PING before its UNSUB, and then loses a request now and then, also on nats-server."""),
}
CONTRACT = """# The contract

<!-- Rendered from results/contract.json by compat/harness/results.py; do not edit. -->

Walser's rules of delivery are tested for every *way* to send and receive messages, under every *event* that can disturb a cluster.
Unmodified clients use all ways at once on three nodes. Each way has two topics: one reader stays during the event, and the other
returns to its backlog afterwards.

```text
cargo xtask contract                  # all events; needs root on Linux
cargo xtask contract --event freeze --way mqtt-qos2
```

CI runs {quick}. [compat/README.md](../compat/README.md#the-contract) has the steps of a run.

## Rules

{rules}
A person *gives up* messages by, for example, deleting their topic or restoring an old backup. That never excuses the loss of a later
message. Rules 5 and 7 concern the whole cluster, so they have one verdict for all ways.

## Results

A *cell* is one rule for one way under one event. The last complete run had the ways and events below.
**{right:,} cells were right, {wrong:,} were wrong**, and {exempt:,} did not apply.
A cell that applies but was not tried counts as wrong. [contract.json](results/contract.json) has the counts for each event.

{results}
## Ways

{ways}
- MQTT, AMQP, STOMP and Remoting do not confirm a settlement, so a message may return if its node fails within seconds.
- The HTTP reader asks for ids that name their topic (`topic_ids=true`).
- A NATS subscription begins at the end of its topic, so that reader gets the earlier events over HTTP.
- The classic RocketMQ client is started again at another node when its node fails.
- An MQTT or NATS subscription skips what its user may not read, and a session ends with its user. Those messages count as given up.
- With logins, the reader of notices asks for a new token at each read, because a token outlasts the login that asked for it.
- Adding partitions ends the order of a key.

## Events

{events}"""


def outcome(found: Mapping[tuple[str, int], str], key: str, client: str, check: str, **more: str) -> Row:
    """The row of the check that has this key in `Outcomes.found`."""
    one, three, peer = ("" if (key, size) not in found else FAILED if found[key, size] else PASSED for size in (1, 3, PEER))
    return Row(client, check, one, three, peer, **more)


def publish(suite: str, rows: Iterable[Row], **head: object) -> bool:
    """Saves the rows of a compatibility suite, as `save` does."""
    return save(suite, head | {"rows": [{key: value for key, value in it._asdict().items() if value} for it in rows]})


def save(suite: str, document: Mapping[str, object]) -> bool:
    """Writes a suite's JSON file with a row on each line, and renders the pages. Returns whether a file has changed."""
    def field(value: object) -> str:
        if isinstance(value, list):
            return "[\n" + ",\n".join(json.dumps(it, ensure_ascii=False) for it in value) + "\n]"
        return json.dumps(value, ensure_ascii=False)

    text = "{\n" + ",\n".join(f'"{key}": {field(value)}' for key, value in document.items()) + "\n}\n"
    return _write(f"results/{suite}.json", text) | render()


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


def _listed(items: Iterable[str], conjunction: str = "and") -> str:
    *first, last = items
    return f"{', '.join(first)} {conjunction} {last}" if first else last


def _label(row: Row) -> str:
    return f"`{row.name}`" if row.name else f"“{row.check.removesuffix('.')}”"


def _score(results: list[str]) -> str:
    passed, failed = results.count(PASSED), results.count(FAILED)
    return f"**{passed}/{passed + failed}**" if failed else f"{passed}/{passed}" if passed else "–"


def _limits(rows: list[Row]) -> str:
    """What one client lacks, and what its passed checks leave out."""
    missing: dict[str, list[str]] = {}
    sentences = []
    notes = dict.fromkeys(it.note for it in rows if it.one_node == LACKING and it.group not in SINGLE_CLIENT_FLOWS)
    # A note that another one continues is shown only in that one.
    for note in (it for it in notes if not any(other.startswith(f"{it};") for other in notes)):
        if plain := re.fullmatch(r"(.+) has no ([^;,]+)", note):
            missing.setdefault(plain[1], []).append(plain[2])
        else:
            sentences.append(re.sub("^the ", "The ", note))
    for note in dict.fromkeys(it.note for it in rows if it.one_node == PASSED and it.note):
        labels = [_label(it) for it in rows if it.note == note]
        sentences.append(f"{_listed(labels)} {'run' if labels[1:] else 'runs'} {note}")
    return " ".join(f"{it}." for it in [*(f"{who} has no {_listed(what, 'or')}" for who, what in missing.items()), *sentences])


def _clients(rows: list[Row]) -> str:
    """A line for each client. Empty columns are left out."""
    lines = [["client", "one node", "three nodes", "peer", "n/a", "limits of the client"]]
    for client in dict.fromkeys(it.client for it in rows):
        own = [it for it in rows if it.client == client]
        scores = (_score(list(results)) for results in zip(*((it.one_node, it.three_nodes, it.peer) for it in own)))
        lines.append([client, *scores, str(sum(it.one_node == LACKING for it in own) or ""), _limits(own)])
    used = [column for column in zip(*lines) if set(column[1:]) - {"", "–"}]
    return table([list(line) for line in zip(*used)])


def _exceptions(rows: list[Row]) -> Iterator[str]:
    """The checks that failed, and those that a client does not take."""
    untried: dict[str, list[str]] = {}
    for row in rows:
        if places := [where for where, it in (("one node", row.one_node), ("three nodes", row.three_nodes)) if it == FAILED]:
            yield f"**Fails on {_listed(places)}**, {row.client}: {row.check}" + (f" ({row.note})" if row.note else "")
        if not (row.one_node or row.three_nodes or row.peer):
            untried.setdefault(_label(row), []).append(row.client)
    for clients in dict.fromkeys(map(tuple, untried.values())):
        yield f"Not tried with {_listed(clients, 'or')}: {', '.join(label for label, it in untried.items() if tuple(it) == clients)}."
    for client in dict.fromkeys(it.client for it in rows if it.peer == FAILED):
        checks = (it.check for it in rows if it.client == client and it.peer == FAILED)
        yield f"The peer fails these checks ({client}):" + "".join(f"\n  - {it}" for it in checks)


def compatibility() -> str:
    """The text of docs/compatibility.md."""
    parts = [COMPATIBILITY]
    for suite, section in SECTIONS.items():
        document = _load(suite)
        rows = [Row(**it) for it in document["rows"]]
        method = section.method.format(peer=document.get("peer"), tools=", ".join(it["tool"] for it in document.get("tools", ())))
        parts += [f"## {section.heading}\n", f"`cargo xtask {section.command}` writes [{suite}.json](results/{suite}.json).\n{method}\n",
                  _clients(rows), "".join(f"- {it}\n" for it in _exceptions(rows))]
    return "\n".join(filter(None, parts))


def contract() -> str:
    """The text of docs/contract.md. An event's row has a list for each verdict, with an entry for each rule."""
    document = _load("contract")
    events, totals = document["rows"], dict.fromkeys(("right", "wrong", "exempt"), 0)
    results, failures = [["rule", "right", "wrong", "does not apply", "why not"]], ""
    for index, rule in enumerate(document["rules"]):
        wrong = {it["event"]: it["wrong"][index] for it in events if it["wrong"][index]}
        counts = {"right": sum(it["right"][index] for it in events), "wrong": sum(map(len, wrong.values())),
                  "exempt": sum(it["exempt"][index] for it in events)}
        totals = {verdict: totals[verdict] + count for verdict, count in counts.items()}
        results.append([str(rule["rule"]), *(f"{it:,}" for it in counts.values()), "<br>".join(rule["exemptions"])])
        failures += "".join(f"- **Rule {rule['rule']} is broken** under `{event}` for {_listed(ways)}.\n" for event, ways in wrong.items())
    kinds = {kind: "".join(f"- `{it['event']}`: {it['about']}\n" for it in events if it["kind"] == kind)
             for kind in dict.fromkeys(it["kind"] for it in events)}
    return CONTRACT.format(
        **totals, quick=_listed(f"`{it}`" for it in document["quick"]), results=table(results) + (failures and f"\n{failures}"),
        rules=table([["rule", "says", "the planted bug that it catches"],
                     *([str(it["rule"]), it["says"], it["planted"]] for it in document["rules"])]),
        ways=table([["way", "client", "promise", "sent, but must never arrive", "messages can expire"],
                    *([f"`{it['way']}`", it["client"], it["promise"], it["forbidden"], "yes" if it["has_lifetime"] else "no"]
                      for it in document["ways"])]),
        events="\n".join(f"### {kind.title()}\n\n{lines}" for kind, lines in kinds.items()))


if __name__ == "__main__":
    render()
