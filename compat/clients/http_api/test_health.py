"""Findings of the health page, each from its real cause."""

import subprocess
from pathlib import Path

import pytest

from clients.http_api.lab import PATIENCE, ApiNode, Start, eventually, three

pytestmark = pytest.mark.ci


def findings(node: ApiNode) -> set[str]:
    return {it["id"] for it in node("GET health")["findings"]}


def test_a_finding_goes_away_with_its_fix(start: Start) -> None:
    from confluent_kafka import TopicPartition
    from confluent_kafka.admin import AdminClient

    node = start()
    node.produce("t", [{"partition": 0}] * 3)
    node("POST groups/g/reset", {"to": "start", "topic": "t"})
    admin = AdminClient({"bootstrap.servers": node.bootstrap})
    next(iter(admin.delete_records([TopicPartition("t", 0, 2)]).values())).result(PATIENCE)
    start(f"--join={node.bootstrap}")
    problems = {"group_overtaken", "two_nodes"}
    eventually(lambda: problems <= findings(node))
    node("POST groups/g/reset", {"to": "end"})
    start(f"--join={node.bootstrap}")
    eventually(lambda: not problems & findings(node))


def test_partitions_without_enough_replicas(start: Start) -> None:
    first, _, last = three(start)
    first("POST topics", {"name": "single", "partitions": 3, "replication_factor": 1})
    first.create("strict", 3, {"min.insync.replicas": "3"})
    last.kill()
    eventually(lambda: {"offline", "under_min_in_sync", "not_preferred"} <= findings(first))


def test_a_certificate_that_expires_soon(start: Start, tmp_path: Path) -> None:
    pem = tmp_path / "node.pem"
    command = "openssl req -x509 -nodes -days 2 -subj /CN=node -keyout -"
    pem.write_bytes(subprocess.check_output(command.split()))
    node = start("listeners=SSL://127.0.0.1:0", "ssl.keystore.type=PEM", f"ssl.keystore.location={pem}")
    assert "certificate" in findings(node)
