"""A message goes in through each protocol, and comes out through each. With three nodes, writer and reader use different ones.

Its body and headers are arbitrary, from a seed. It has a `traceparent` and a `tracestate`.
Some writers send it on a detour: through a delay, or as a dead letter.
"""

import itertools
from functools import partial

import pytest

from harness import environments
from harness.cases import BOTH, case
from harness.lab import Lab

CLIENTS = environments.ALL_PROTOCOLS
pytestmark = pytest.mark.go
READERS = ["kafka", "rocketmq", "remoting", "http", "mqtt", "amqp", "amqp10", "stomp", "nats"]
WRITERS = [*READERS, "delay", "queue-letter", "share-letter"]
PAIRS = list(itertools.product(WRITERS, READERS, range(3)))


@pytest.fixture
def lab_class():
    return partial(Lab, protocols=["amqp", "mqtt", "nats", "rocketmq", "rocketmq.remoting", "stomp"])


def start(cluster):
    from clients.pairs.crossing import cross, name_of
    from clients.pairs.detours import DETOURS, SETTINGS
    from clients.pairs.protocols import PROTOCOLS

    assert [*PROTOCOLS, *DETOURS] == WRITERS, "a protocol or a detour has no test"
    queues = [it for it in itertools.starmap(name_of, PAIRS) if "mqtt" in it]
    cluster.start(SETTINGS | {"mqtt.rules": ",".join(f"{it}/={it}" for it in queues)})
    return lambda pair, _cleanup: cross(cluster, PAIRS.index(pair), *pair)


@pytest.mark.parametrize(("stage", "check", "nodes"), [case("all", pair, name="{}-to-{}-seed{}".format(*pair), nodes=nodes,
                                                            marks=["ci"] * (nodes == 1 and pair[2] == 0))
                                                       for nodes in BOTH for pair in PAIRS])
def test_pairs(side_by_side, stage, check, nodes):
    side_by_side(start, threads=4)
