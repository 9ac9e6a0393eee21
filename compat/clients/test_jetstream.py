"""JetStream with nats-py and librdkafka, on one node and on three. nats-server takes the portable checks too."""

import logging
from functools import partial

import pytest

from harness import environments, natsserver
from harness.cases import BOTH, THREE, case, cases, load
from harness.lab import PEER, Lab

CLIENTS = environments.of("clients/jetstream", "jetstream-python")
PACKAGE = "clients.jetstream"
PORTABLE = [f"portable.{name}" for name in ("conditions", "key_value", "objects", "pull", "push", "raised_limits", "bad_json")]
TOPICS = [f"topics.{name}" for name in ("example", "gaps", "kafka_writes", "kafka_is_refused", "refusals")] + ["views.bucket_keys", "views.changed_topic"]
# Each of these gets nodes of its own.
ALONE = {"kills.restart": BOTH, "kills.failover": THREE, "permissions.acls": BOTH, "views.operator": BOTH,
         "views.full_index": BOTH}
MARKS = {1: [], 3: ["ci"], PEER: ["go"]}


@pytest.fixture
def lab_class():
    # asyncio warns whenever nats-py closes a connection with TLS.
    logging.getLogger("asyncio").setLevel(logging.ERROR)
    return partial(Lab, protocols=["nats"])


@pytest.fixture
def servers(request, nodes, work, cleanup):
    """The ports of the servers, and the cluster unless the server is the peer."""
    if nodes == PEER:
        return [natsserver.start(work, cleanup, natsserver.DEFAULT_JETSTREAM).ports["nats"]], None

    cluster = request.getfixturevalue("cluster")
    cluster.start()
    return cluster.ports["nats"], cluster


def play(ports, cluster, check, _cleanup):
    from clients.jetstream import scene

    scene.play(load(PACKAGE, check), ports, cluster)


@pytest.mark.parametrize(("stage", "check", "nodes"), [
    case("shared", check, name=check, nodes=nodes, marks=marks)
    for nodes, marks in MARKS.items() for check in PORTABLE + TOPICS * (nodes != PEER)])
def test_side_by_side(side_by_side, stage, check, nodes):
    side_by_side(lambda servers: partial(play, *servers), threads=6, servers="servers")


@cases(ALONE, ci_nodes=3, ci=ALONE)
def test_alone(cluster, cleanup, check):
    if check.startswith("permissions."):
        cluster.start_secured()
    else:
        cluster.start()
    play(cluster.ports["nats"], cluster, check, cleanup)


@cases({"tiers.bucket_away": BOTH}, ci_nodes=1, ci=["tiers.bucket_away"])
def test_tiered(binary, lab_class, nodes, work, cleanup, check):
    lab = lab_class(work, nodes, cleanup=cleanup)
    lab.start(load(PACKAGE, "tiers.settings")(lab))
    play(lab.ports["nats"], lab, check, cleanup)
    assert [line for line in lab.brokers.complaints() if "the bucket fails" not in line] == []
