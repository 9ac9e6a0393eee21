"""MQTT on one node and on three. Mosquitto takes the portable checks too. A complete run writes docs/results/mqtt.json."""

from functools import partial

import pytest

from clients.mqtt import apps, connecting, messaging, page, sessions, statements  # noqa: F401 (they register statements)
from clients.mqtt.lab import Lab, Scene, start_mosquitto
from harness.cases import BOTH, case, cases, load
from harness.lab import PEER

STATEMENTS = {f"{it.check.__name__}-{it.version}": it for it in statements.ALL}
EXCHANGES = {f"{client}-{transport}": (client, transport) for client, (_, transports) in apps.CLIENTS.items() for transport in transports}
NEEDS = {"python": [], "node": ["node"], "java": ["java"], "go": ["go"], "hivemq": ["java"]}
# Only Walser can take these. Each gets new nodes.
OWN = ("walser_only.records", "walser_only.neighbours", "walser_only.operating", "walser_only.limits", "walser_only.slow",
       "walser_only.newcomers", "walser_only.floods", "rights.rights", "rights.hidden", "rights.retired", "rights.certificates",
       "framing.websocket", "logins.tokens", "logins.storm", "crashes.leftovers", "crashes.clean_stop", "crashes.kills",
       "node_red.overlapping_filters", "growth.returning_devices", "growth.even_turns")
OWN_IN_CI = ("walser_only.records", "walser_only.neighbours", "walser_only.operating", "walser_only.newcomers", "rights.rights",
             "rights.retired", "crashes.leftovers", "growth.even_turns")


@pytest.fixture(scope="module", autouse=True)
def results(complete_outcomes):
    yield
    if found := complete_outcomes():
        page.write(found)


@pytest.fixture
def lab_class():
    return Lab


@pytest.fixture
def ports(request, nodes, work, cleanup):
    """The MQTT ports of running servers."""
    if nodes == PEER:
        port, _ = start_mosquitto(work, cleanup)
        return [port]

    cluster = request.getfixturevalue("cluster")
    cluster.start()
    return cluster.ports


def portable_cases():
    for nodes in (1, 3, PEER):
        needs = {name: [] for name in STATEMENTS}
        # conda-forge's Mosquitto has no WebSocket.
        needs |= {name: NEEDS[client] for name, (client, transport) in EXCHANGES.items() if nodes != PEER or transport == "tcp"}
        needs["tools"] = ["micromamba"]
        for name, programs in needs.items():
            marks = programs + ["ci"] * (nodes == 3 and not programs) + ["micromamba"] * (nodes == PEER)
            yield case("portable", name, name=name, nodes=nodes, marks=marks)


@pytest.mark.parametrize(("stage", "check", "nodes"), list(portable_cases()))
def test_portable(side_by_side, suite_work, stage, check, nodes):
    def play(ports, name, cleanup):
        if statement := STATEMENTS.get(name):
            statement.check(Scene(statement.check.__name__, ports, statement.version, cleanup))
        elif name in EXCHANGES:
            apps.exchange(suite_work / f"{stage}-{nodes}", cleanup, ports, *EXCHANGES[name])
        else:
            apps.tools(ports)

    side_by_side(lambda ports: partial(play, ports), threads=8, servers="ports", alone=[*EXCHANGES, "tools"])


@cases(dict.fromkeys(OWN, BOTH), ci_nodes=3, ci=OWN_IN_CI, node=["node_red.overlapping_filters"])
def test_walser_only(cluster, check):
    load("clients.mqtt", check)(cluster)


@pytest.mark.parametrize(("check", "nodes"), [case(f"failover-{client}", name=client, nodes=nodes, marks=NEEDS[client])
                                              for client in apps.CLIENTS for nodes in BOTH])
def test_failover(cluster, check):
    apps.failover(cluster, check.removeprefix("failover-"))
