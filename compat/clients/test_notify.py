"""Subscription messages on one node and on three, with Mailpit, the standardwebhooks package and a mock of WeChat."""

import pytest

from clients.notify import plan
from clients.notify.kills import planted
from clients.notify.scene import Scene
from clients.notify.servers.outside import Outside
from harness import environments
from harness.cases import BOTH, case

CLIENTS = environments.of("clients/notify", "notify-python")
STAGES = {it.stage.name: it.stage for it in plan.cases()}


@pytest.mark.ci
def test_the_rules_find_planted_faults():
    assert planted.check() > 0


def all_cases():
    for it in plan.cases():
        for nodes in BOTH:
            marks = ["ci", "short"] if it.module == "quick" and nodes == 3 else []
            yield case(it.stage.name, it.check, name=f"{it.module}.{it.check.__name__}", nodes=nodes, marks=marks)


@pytest.mark.micromamba
@pytest.mark.parametrize(("stage", "check", "nodes"), list(all_cases()))
def test_notify(side_by_side, pytestconfig, stage, check, nodes):
    def start(cluster):
        cluster.work.mkdir(parents=True, exist_ok=True)
        outside = Outside(cluster.work, cluster.cleanup)
        STAGES[stage].start(cluster, outside)

        seed = pytestconfig.getoption("seed")
        return lambda scenario, cleanup: scenario(Scene(scenario.__name__.replace("_", "-"), cluster, outside, cleanup, seed))

    side_by_side(start, threads=STAGES[stage].threads)
