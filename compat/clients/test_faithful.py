"""What goes in comes out: the broker's bookkeeping reaches no consumer and no count."""

from functools import partial

import pytest

from harness import environments
from harness.cases import BOTH, case, load
from harness.lab import Lab

CLIENTS = environments.ALL_PROTOCOLS
CHECKS = [
    *(f"counts.{it}" for it in ("delayed_lag", "transactional_lag", "stream_length", "own_letters", "countdown", "rabbitmq_metrics",
                                "default_factor", "http_lag", "rejected_among_delayed", "ttl_or_delay")),
    *(f"messages.{it}" for it in ("rollback", "blind_copy", "edited_copy", "selected_id", "largest_letter", "request_trace",
                                  "trace_only", "lifted_quota", "old_fetch")),
    "management.requests",
    "management.stream_offset",
    "management.unread_responses",
    "mirrors.queues",
]


@pytest.fixture
def lab_class():
    return partial(Lab, protocols=["amqp", "amqp.metrics", "mqtt", "nats"])


def start(cluster):
    cluster.start({"num.partitions": "1", "transaction.state.log.num.partitions": "3"})
    return lambda check, cleanup: load("clients.faithful", check)(cluster, cleanup)


@pytest.mark.parametrize(("stage", "check", "nodes"), [case("all", it, name=it, nodes=nodes, marks=["ci"] * (nodes == 3))
                                                       for nodes in BOTH for it in CHECKS])
def test_faithful(side_by_side, stage, check, nodes):
    side_by_side(start, threads=4)
