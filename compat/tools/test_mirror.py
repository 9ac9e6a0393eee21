"""`walser mirror`, with Apache Kafka and with Walser as the source."""

import subprocess
from functools import partial

import pytest

from harness import brokers, environments, install
from harness.cases import case, load

CLIENTS = environments.KAFKA
# The kind of a source, and its number of nodes.
KAFKA, THREE_KAFKAS, WALSER, THREE_WALSERS = ("kafka", 1), ("kafka", 3), ("walser", 1), ("walser", 3)
# The sources of each check, each with the mirror's number of nodes. The planted faults use the first.
CHECKS = {
    "moving.moving": [(KAFKA, 1), (KAFKA, 3), (THREE_WALSERS, 3)],
    "moving.settings": [(KAFKA, 1), (WALSER, 1)],
    "moving.secured": [(WALSER, 1)],
    "moving.rate": [(WALSER, 1)],
    "traps.epochs": [(WALSER, 3)],
    "traps.producers": [(WALSER, 3)],
    "traps.forced": [(WALSER, 1), (KAFKA, 3)],
    "traps.tombstones": [(WALSER, 1)],
    "traps.trims": [(WALSER, 3)],
    "traps.rewritten": [(WALSER, 1), (KAFKA, 1)],
    "traps.hidden": [(WALSER, 3)],
    "traps.crashes": [(WALSER, 3)],
    "waiting.held_up": [(WALSER, 1), (KAFKA, 3)],
    "waiting.unconfirmed": [(THREE_KAFKAS, 1)],
    "waiting.emptied": [(WALSER, 1), (KAFKA, 1)],
    "waiting.freed": [(WALSER, 1)],
    "waiting.paused": [(WALSER, 1)],
    "sources.health": [(WALSER, 3)],
    "sources.overtaken": [(WALSER, 1), (KAFKA, 3)],
    "sources.established": [(WALSER, 1)],
    "sources.compacted": [(WALSER, 3), (KAFKA, 1)],
    "sources.unusable": [(KAFKA, 1)],
    "sources.files": [(WALSER, 1)],
    "back.checklist": [(WALSER, 1), (KAFKA, 3)],
    "back.there_and_back": [(WALSER, 1), (KAFKA, 3)],
    "back.table_back": [(WALSER, 1), (KAFKA, 1)],
    "back.diverged": [(WALSER, 1)],
    "back.two_runs": [(WALSER, 3)],
    "back.late_at_source": [(WALSER, 1)],
    "back.topics_left": [(WALSER, 1)],
    "standby.standby": [(WALSER, 1), (THREE_WALSERS, 3)],
    "streams.streams": [(THREE_KAFKAS, 3)],
}
# Each guard that `planted.rs` can switch off, and the check that has to fail then.
PLANTED = {"epochs": "traps.epochs", "transactions": "traps.forced", "tombstones": "traps.tombstones", "comparison": "traps.rewritten",
           "offsets": "traps.forced", "hidden": "traps.hidden", "reversal": "standby.standby"}


def all_cases():
    for check, shapes in CHECKS.items():
        for source, nodes in shapes:
            kind, size = source
            marks = ["java"] * (kind == "kafka")
            yield case(check, source, name=f"{check}-from-{kind}{size}", nodes=nodes, marks=marks)


@pytest.fixture
def lab_class(source):
    return partial(load("tools.mirror", "pair.Pair"), source=source)


@pytest.mark.parametrize(("check", "source", "nodes"), list(all_cases()))
def test_mirror(cluster, check):
    load("tools.mirror", check)(cluster)


@pytest.fixture(scope="module")
def planted_binary():
    subprocess.run(["cargo", "build", "--workspace", "--bin=walser", "--features=walser-mirror/planted"], cwd=install.ROOT, check=True)
    return install.ROOT / "target/debug/walser"


@pytest.mark.slow
@pytest.mark.cargo
@pytest.mark.parametrize("guard", PLANTED)
def test_a_check_fails_without_its_guard(planted_binary, monkeypatch, work, cleanup, guard):
    monkeypatch.setattr(brokers.Broker, "binary", planted_binary)
    monkeypatch.setenv("MIRROR_FAULT", guard)
    source, nodes = CHECKS[PLANTED[guard]][0]
    pair = load("tools.mirror", "pair.Pair")(work, nodes, cleanup, source)

    with pytest.raises(RuntimeError) as failure:
        load("tools.mirror", PLANTED[guard])(pair)
        pair.finish()
    print(f"as it should: {failure.value!s:.200}")
