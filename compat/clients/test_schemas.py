"""The schema registry on one node and on three, with the clients of Python, Node and Go."""

from functools import partial

import pytest

from harness import environments
from harness.cases import BOTH, case, load, scenarios_in

CLIENTS = environments.of("clients/schemas", "schemas-python")
PACKAGE = "clients.schemas"
# The files of a stage share their nodes. Only the scenarios of `plain` run at the same time.
STAGES = {"plain": ("serializers", "admin", "validation", "decoding"), "alone": ("modes",), "secured": ("rights",),
          "https": ("commands",), "kills": ("kills",)}
# The clients in other languages, and the marker for what each needs.
OTHERS = {"kafkajs": "node", "confluent-node": "node", "franz-go": "go", "confluent-go": "go"}


def start(stage, cluster):
    for node in cluster.nodes:
        # The delay grows with each failed login, and all scenarios come from one address.
        node.settings |= {"connection.failed.authentication.delay.ms": "0", "offsets.topic.num.partitions": "3",
                          "transaction.state.log.num.partitions": "3"}
        if stage == "https":
            node.settings["http.listeners"] = f"https://{node.settings['http.listeners']}"

    if stage in ("secured", "https"):
        cluster.start_secured()
    else:
        cluster.start()
    return partial(play, cluster)


def play(cluster, check, cleanup):
    """`check` has the name of the scene, the function, and its first arguments."""
    name, function, *arguments = check
    load(PACKAGE, function)(*arguments, load(PACKAGE, "scene.Scene")(cluster, name, cleanup))


def python_cases(nodes):
    for stage, modules in STAGES.items():
        marks = ["ci"] * (stage == "plain" and nodes == 3)
        for module in modules:
            for scenario in scenarios_in(PACKAGE, module):
                function = f"{module}.{scenario.name}"
                yield case(stage, (scenario.name, function), name=function, nodes=nodes, marks=marks)


def other_cases(nodes):
    for client, language in OTHERS.items():
        # franz-go parses no schemas.
        for function in ["exchange"] if client == "franz-go" else ["exchange", "references"]:
            for kind in ("AVRO", "PROTOBUF", "JSON"):
                name = f"{client.replace('-', '_')}_{kind.lower()}_{function}"
                yield case("plain", (name, f"others.{function}", client, kind), name=f"others.{name}", nodes=nodes, marks=[language])


@pytest.mark.parametrize(("stage", "check", "nodes"), [it for nodes in BOTH for it in (*other_cases(nodes), *python_cases(nodes))])
def test_schemas(side_by_side, stage, check, nodes):
    side_by_side(partial(start, stage), threads=4 if stage == "plain" else 1)
