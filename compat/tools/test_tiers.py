"""Tiered storage and `walser backup`, with SeaweedFS as the S3 server."""

from functools import partial

import pytest

from harness import environments
from harness.cases import BOTH, ONE, THREE, cases, load
from tools.tiers.store import running_store

pytestmark = pytest.mark.micromamba
CLIENTS = environments.of("tools/tiers", "tiers")
CHECKS = {
    "history.reads": BOTH,
    "history.directory": ONE,
    "history.transactions": BOTH,
    "history.gaps": ONE,
    "history.delays": ONE,
    "history.retention": BOTH,
    "history.settings": BOTH,
    "history.future": ONE,
    "history.export": ONE,
    "history.variables": ONE,
    "history.logins": ONE,
    "faults.outage": ONE,
    "faults.refused_reads": BOTH,
    "faults.slow": ONE,
    "faults.unreliable": ONE,
    "faults.losses": ONE,
    "faults.forked": ONE,
    "faults.copied": BOTH,
    "faults.cloned": ONE,
    "faults.warned_of_trim": ONE,
    "faults.warned_of_deletion": ONE,
    "faults.overtaken": ONE,
    "faults.hasty": ONE,
    "faults.staging": ONE,
    "faults.bounded": BOTH,
    "faults.unread_loss": ONE,
    "faults.deaths": THREE,
    "faults.unclean": THREE,
    "faults.unclean_delays": THREE,
    "backups.restore": BOTH,
    "backups.tombstones": ONE,
    "backups.damage": ONE,
    "backups.trims": ONE,
    "backups.diverged": THREE,
    "backups.crossing": THREE,
    "backups.rolled_back": ONE,
    "backups.moved": ONE,
    "backups.connector": ONE,
    "backups.denials": ONE,
    "backups.secrets": ONE,
    "restores.deleted": BOTH,
    "restores.renamed": ONE,
    "restores.during_move": THREE,
    "restores.resumed": BOTH,
    "restores.transfers": BOTH,
    "restores.history": THREE,
    "nights.interrupted": ONE,
    "nights.churn": ONE,
    "nights.incomplete": THREE,
    "nights.age": ONE,
    "nights.pruning": ONE,
}


@pytest.fixture(scope="module")
def store(suite_work):
    with running_store(suite_work / "seaweedfs") as server:
        yield server


@pytest.fixture
def lab_class(store):
    return partial(load("tools.tiers", "site.Site"), store=store)


@cases(CHECKS)
def test_tiers(cluster, check):
    load("tools.tiers", check)(cluster)
