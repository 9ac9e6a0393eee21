"""NATS and services on one node and on three. nats-server takes the portable checks too. A complete run writes docs/results/nats.json."""

import logging
from functools import partial

import pytest

from clients.nats import page, plan
from harness import environments, natsserver
from harness.cases import case, load
from harness.lab import PEER, Lab

CLIENTS = environments.of("clients/nats", "nats-python")
CASES = {it.title: it for it in plan.CASES}
NEEDS = {"go": ["go"], "node": ["node"], "websocket": ["node"], "rust": ["cargo"], "tool": ["go"]}
GROUPS_IN_CI = ("programs", "framing", "differences", "actors", "durable", "timed", "bound", "calling", "rights")
# Beside other threads, nats-py waits for the interpreter's lock at each of its 10,000 requests.
ALONE = ["python.parallel"]


@pytest.fixture(scope="module", autouse=True)
def results(complete_outcomes):
    # asyncio warns whenever nats-py closes a connection with TLS.
    logging.getLogger("asyncio").setLevel(logging.ERROR)
    yield
    if found := complete_outcomes():
        page.write(found)


@pytest.fixture
def lab_class():
    return partial(Lab, protocols=["nats", "nats.websocket"])


@pytest.fixture
def servers(request, stage, nodes, work, cleanup):
    """The ports of a stage's servers, and the cluster unless the server is the peer."""
    from clients.nats import limits

    if nodes == PEER:
        peer = natsserver.start(work, cleanup, limits.PEER_SETTINGS if stage == plan.SMALL else "")
        return {protocol: [port] for protocol, port in peer.ports.items()}, None

    cluster = request.getfixturevalue("cluster")
    if stage == plan.SECURED:
        cluster.start_secured()
    elif stage in (plan.PLAIN, plan.SMALL):
        cluster.start(limits.SETTINGS if stage == plan.SMALL else {})
    return cluster.ports, cluster


def play(ports, cluster, title, cleanup):
    from clients.nats import apps, scene

    it = CASES[title]
    if it.group == "programs":
        # A first build must not count against the scenario's time.
        apps.command(it.client)
        check = partial(apps.run, it.client, it.name)
    else:
        check = load("clients.nats", title)
    scene.play(check, it.name, ports, cluster, cleanup)


def all_cases():
    for nodes in plan.EVERYWHERE:
        for it in plan.CASES:
            needs = NEEDS.get(it.client, [])
            is_in_ci = nodes == 3 and it.group in GROUPS_IN_CI and not needs
            if nodes in it.sizes:
                yield case(it.stage, it.title, name=it.title, nodes=nodes, marks=needs + ["ci"] * is_in_ci)


@pytest.mark.parametrize(("stage", "check", "nodes"), list(all_cases()))
def test_nats(side_by_side, stage, check, nodes):
    side_by_side(lambda servers: partial(play, *servers), threads=6, servers="servers", alone=ALONE)
