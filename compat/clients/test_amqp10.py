"""AMQP 1.0 and JMS on one node, on three, and on Artemis or RabbitMQ. A complete run writes docs/results/amqp10.json."""

import json
import subprocess
from functools import partial

import pytest

from clients.amqp10 import jms
from harness import artemis, isolation, rabbitmq
from harness.cases import BOTH, cases, program_cases, scenarios_in
from harness.environments import COMPAT
from harness.lab import PEER, Lab
from harness.results import outcome, publish
from harness.suite import Program, judge, node_program, pinned, python_program

HERE = COMPAT / "clients" / "amqp10"
PEERS = f"Artemis {artemis.VERSION} for Qpid JMS, and RabbitMQ {rabbitmq.VERSION} for Proton and rhea, which use its addresses"


def rhea():
    """The command for rhea's program, which starts pika's."""
    python, script = python_program(HERE / "pika_app.py")
    return ["env", f"PYTHON={python}", f"PIKA_APP={script}", *node_program(HERE / "node")]


JMS = ["bytes_message", "delay_on_queue", "delay_on_topic", "headers", "large_message", "map_message", "object_message",
       "properties", "stream_message", "text_message", "time_to_live", "anonymous_producer", "auto_acknowledge", "browser",
       "client_acknowledge", "competing_consumers", "context", "duplicate_client_id", "dups_ok_acknowledge", "listener",
       "receive_timeout", "receive_without_prefetch", "recover", "selector_on_queue", "temporary_queue",
       "temporary_queue_lifetime", "durable", "durable_with_selector", "no_local", "selector_on_topic", "shared",
       "shared_durable", "shared_with_client_id", "temporary_topic", "topic", "unsubscribe", "close_in_transaction",
       "commit_sends", "receive_and_send", "rollback_receives", "rollback_sends"]
PROTON = [it.name for it in scenarios_in("clients.amqp10", "proton_app")]
RHEA = ["stream", "outcomes", "credit", "presettled", "exchange", "missing_address", "anonymous_target", "with_pika"]
PROGRAMS = {it.client: it for it in (
    Program("jms", f"Qpid JMS {pinned(jms.SOURCES / 'pom.xml', 'qpid-jms-client')}", jms.command, "amqp", "artemis", JMS,
            needs=["java"], peer_needs=[]),
    Program("proton", f"Qpid Proton for Python {pinned(HERE / 'requirements.txt', 'python-qpid-proton')}",
            partial(python_program, HERE / "proton_app.py"), "amqp", "amqp", PROTON),
    Program("rhea", f"rhea {pinned(HERE / 'node' / 'package.json', 'rhea')}", rhea, "amqp", "amqp", RHEA, needs=["node"]),
)}


@pytest.fixture(scope="module", autouse=True)
def results(complete_outcomes):
    yield
    if found := complete_outcomes():
        rows = [row for it in PROGRAMS.values() for row in it.rows(found)]
        publish("amqp10", [*rows, outcome(found, "failover", PROGRAMS["jms"].title, "failover")], peer=PEERS)


@pytest.fixture
def lab_class():
    return partial(Lab, protocols=["amqp"])


@pytest.fixture
def ports(request, stage, nodes, work, cleanup):
    """The ports of running servers, by protocol."""
    if nodes != PEER:
        cluster = request.getfixturevalue("cluster")
        cluster.start()
        return cluster.ports

    if stage == "jms":
        return {"artemis": [artemis.start(work / "artemis", cleanup)]}

    # The own network has no way to a registry, so this installs the client first.
    PROGRAMS[stage].command()
    cleanup.enter_context(isolation.own_network())
    return {"amqp": [rabbitmq.start(work / "rabbitmq", cleanup).ports["amqp"]]}


@program_cases(PROGRAMS.values())
def test_scenario(request, side_by_side, stage, check, nodes):
    def start(ports):
        checks = request.getfixturevalue("stage_checks").values()
        return judge(PROGRAMS[stage].play(checks, nodes, ports, request.getfixturevalue("work")))

    side_by_side(start, threads=1, servers="ports")


@cases({"failover": BOTH}, java=["failover"])
def test_failover(cluster, check):
    jms.failover(cluster)


@cases({"rabbitmq_client": BOTH})
def test_the_client_of_rabbitmq(cluster, check):
    cluster.start({"amqp.announce.rabbitmq": "true"})
    command = [*python_program(HERE / check / "app.py"), str(cluster.ports["amqp"][-1])]
    seen = json.loads(subprocess.run(command, stdout=subprocess.PIPE, timeout=120, check=True).stdout)
    assert seen == {"types": ["quorum", "classic", "stream"], "conflict": True, "counts": [1, 2, 2], "purged": 2, "consumed": "first"}
    assert cluster.walser("amqp", "queue", "list") == []
