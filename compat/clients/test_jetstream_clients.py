"""JetStream with nats.js, async-nats and the `nats` tool, on one node, on three, and on nats-server."""

from functools import partial

import pytest

from harness import environments, natsserver
from harness.cases import BOTH, case
from harness.lab import PEER, Lab

CLIENTS = environments.of("clients/nats", "nats-python")
# `jetstream/apps.py` describes the scenarios.
COMMON = ["streams", "publish", "pull", "ordered", "push", "get", "erase", "key_value", "objects"]
SCENARIOS = {"node": [*COMMON, "consume", "delete"], "rust": [*COMMON, "consume"], "tool": [*COMMON, "reports", "view", "bench"]}
NEEDS = {"node": ["node"], "rust": ["cargo"], "tool": ["go"]}
# The scenarios that Walser refuses on purpose, and what its error names.
REFUSED = {"erase": "no_erase"}


@pytest.fixture
def lab_class():
    return partial(Lab, protocols=["nats"])


@pytest.fixture
def ports(request, nodes, work, cleanup):
    if nodes == PEER:
        return [natsserver.start(work, cleanup, natsserver.DEFAULT_JETSTREAM).ports["nats"]]

    cluster = request.getfixturevalue("cluster")
    cluster.start()
    return cluster.ports["nats"]


def play(nodes, ports, check, cleanup):
    from clients.jetstream import apps

    client, scenario = check.split(".")
    run = partial(apps.run, client, scenario, ports, cleanup)
    if nodes != PEER and scenario in REFUSED:
        with pytest.raises(RuntimeError, match=REFUSED[scenario]):
            run()
        return

    try:
        run()
    except RuntimeError as error:
        # `side_by_side` would excuse this error on the peer, where it means that the scenario is wrong.
        raise AssertionError(error) from None


@pytest.mark.parametrize(("stage", "check", "nodes"), [
    case(client, f"{client}.{name}", name=f"{client}.{name}", nodes=nodes, marks=NEEDS[client] + ["go"] * (nodes == PEER))
    for nodes in (*BOTH, PEER) for client, names in SCENARIOS.items() for name in names])
def test_client(side_by_side, stage, check, nodes):
    side_by_side(lambda ports: partial(play, nodes, ports), threads=3, servers="ports")
