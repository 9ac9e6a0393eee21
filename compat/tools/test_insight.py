"""What an operator sees agrees with what real clients do. With three nodes, clients and commands use different ones."""

import pytest

from harness import environments
from harness.cases import BOTH, cases, load

CLIENTS = environments.ALL_PROTOCOLS
CHECKS = {
    "checks.connections": BOTH,
    "checks.backlogs": BOTH,
    "checks.routes": BOTH,
    "checks.traces": BOTH,
    "checks.shares": BOTH,
    "checks.actors": BOTH,
    "checks.corners": BOTH,
    "checks.subscribers": BOTH,
    "checks.rights": BOTH,
    "checks.rollout": BOTH,
    "size.size": BOTH,
}


@pytest.fixture
def lab_class():
    return load("tools.insight", "clients.Lab")


@cases(CHECKS, slow=["size.size"])
def test_insight(cluster, check):
    load("tools.insight", check)(cluster)
