"""STOMP on one node, on three and on RabbitMQ. A complete run writes docs/results/stomp.json."""

from functools import partial

import pytest

from clients.stomp.failover import failover
from harness import isolation, rabbitmq
from harness.cases import BOTH, cases, program_cases
from harness.environments import COMPAT
from harness.lab import PEER, Lab
from harness.results import outcome, publish
from harness.suite import Program, judge, node_program, pinned, python_program

HERE = COMPAT / "clients" / "stomp"
EVERY_VERSION = ("1.0", "1.1", "1.2")
SINCE_1_1 = ("1.1", "1.2")
OLDEST = ("1.0",)
NEWEST = ("1.2",)


def in_versions(versions, *names):
    return [f"{name}-{version}" for name in names for version in versions]


FRAMES = [
    *in_versions(EVERY_VERSION, "ack_auto", "ack_client", "prefetch", "commit", "abort", "ack_in_transaction", "queue",
                 "unsubscribe", "topic", "durable", "temp_queue", "connect", "content_length", "receipts", "unknown_destination",
                 "bad_command"),
    *in_versions(SINCE_1_1, "ack_individual", "nack", "nack_without_requeue", "heartbeats", "escapes", "repeated_headers",
                 "missing_headers", "duplicate_subscription"),
    *in_versions(NEWEST, "nack_cumulative", "competing", "amq_queue", "wildcards", "queue_name", "exchange", "max_length",
                 "message_ttl", "other_arguments", "expiration", "priority", "to_pika", "from_pika", "reply_from_pika",
                 "negotiation", "missed_heartbeats", "crlf", "split_frames", "not_found", "unknown_ids"),
    *in_versions(OLDEST, "without_id", "colon_in_value"),
]
PYTHON = [
    *in_versions(EVERY_VERSION, "work_queue", "transactions", "request_reply"),
    *in_versions(SINCE_1_1, "heartbeats"),
]
NODE = [
    *in_versions(EVERY_VERSION, "work_queue"),
    "nack", "transactions", "request_reply", "binary", "split_frames", "heartbeats", "reconnect",
]
PROGRAMS = {it.client: it for it in (
    Program("frames", "Single frames", partial(python_program, HERE / "frames_app.py"), "stomp", "stomp", FRAMES),
    Program("python", f"stomp.py {pinned(HERE / 'requirements.txt', 'stomp.py')}",
            partial(python_program, HERE / "python_app.py"), "stomp", "stomp", PYTHON),
    Program("node", f"stomp.js {pinned(HERE / 'node' / 'package.json', 'stompjs')} over WebSocket",
            partial(node_program, HERE / "node"), "stomp", "web-stomp", NODE, needs=["node"]),
)}


@pytest.fixture(scope="module", autouse=True)
def results(complete_outcomes):
    yield
    if found := complete_outcomes():
        rows = [row for it in PROGRAMS.values() for row in it.rows(found)]
        publish("stomp", [*rows, outcome(found, "failover", PROGRAMS["frames"].title, "failover")], peer=f"RabbitMQ {rabbitmq.VERSION}")


@pytest.fixture
def lab_class():
    return partial(Lab, protocols=["amqp", "stomp"])


@pytest.fixture
def ports(request, stage, nodes, work, cleanup):
    """The ports of running servers, by protocol."""
    if nodes != PEER:
        cluster = request.getfixturevalue("cluster")
        cluster.start()
        return cluster.ports

    # The own network has no way to a registry, so this installs the client first.
    PROGRAMS[stage].command()
    cleanup.enter_context(isolation.own_network())
    peer = rabbitmq.start(work / "rabbitmq", cleanup, ["amqp", PROGRAMS[stage].peer_protocol])
    return {protocol: [port] for protocol, port in peer.ports.items()}


@program_cases(PROGRAMS.values())
def test_scenario(request, side_by_side, stage, check, nodes):
    def start(ports):
        checks = request.getfixturevalue("stage_checks").values()
        return judge(PROGRAMS[stage].play(checks, nodes, ports, request.getfixturevalue("work")))

    side_by_side(start, threads=1, servers="ports")


@cases({"failover": BOTH})
def test_failover(cluster, check):
    failover(cluster)
