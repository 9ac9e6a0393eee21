"""`walser outbox`, the Python package's inbox and `examples/once`, with a real PostgreSQL. The peer is Apache Kafka."""

import pytest

from harness.cases import BOTH, ONE, THREE, cases, load
from harness.lab import PEER
from tools.outbox import needs

CLIENTS = needs.CLIENTS
CHECKS = {
    "tables.rows": (1, PEER),
    "tables.names": ONE,
    "tables.migrations": ONE,
    "tables.rights": ONE,
    "tables.replica": ONE,
    "tables.detours": ONE,
    "guest.upgrade": ONE,
    "guest.modest_owner": ONE,
    "guest.dumped": ONE,
    "guest.partitions": ONE,
    "guest.shut_out": ONE,
    "guest.types": ONE,
    "programs.on_old": ONE,
    "programs.on_new": ONE,
    "pooler.pooler": ONE,
    "tables.order": ONE,
    "tables.backlog": ONE,
    "refusals.refusals": (1, PEER),
    "refusals.doubt": ONE,
    "refusals.flood": ONE,
    "refusals.outage": ONE,
    "refusals.self_signed": ONE,
    "refusals.logins": ONE,
    "faults.steps": ONE,
    "faults.edited": ONE,
    "faults.stalled": THREE,
    "faults.frozen": ONE,
    "faults.wiped": ONE,
    "faults.storm": BOTH,
    "receiving.inbox": ONE,
    "receiving.first_calls": ONE,
    "receiving.java": ONE,
    "receiving.ids": BOTH,
    "receiving.recreated": ONE,
    "receiving.shop": ONE,
    "receiving.examples": ONE,
}
SLOW = ("faults.frozen", "faults.wiped", "receiving.java", "receiving.examples", "programs.on_old", "programs.on_new",
        "refusals.outage")


@pytest.fixture
def lab_class():
    needs.prepare()
    return load("tools.outbox", "site.Site")


@cases(CHECKS, slow=SLOW, java=["receiving.java"], micromamba=["programs.on_old", "programs.on_new"])
def test_outbox(cluster, check):
    load("tools.outbox", check)(cluster)
