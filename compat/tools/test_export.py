"""DuckDB reads the files of `walser export`, and must find exactly what the topic holds. The peer is Apache Kafka."""

import pytest

from harness import environments
from harness.cases import BOTH, ONE, cases, load, on_nodes
from harness.lab import PEER

CLIENTS = environments.of("tools/export", "export")
CHECKS = {
    "contents.kills": (1, 3, PEER),
    "contents.pages": ONE,
    "contents.life": (1, PEER),
    "contents.cut": ONE,
    "contents.restored": ONE,
    "contents.restarts": ONE,
    "typed.avro": BOTH,
    "typed.kept_bytes": ONE,
    "typed.protobuf": ONE,
    "typed.json_schema": ONE,
    "engines.duckdb": ONE,
    "contents.memory": ONE,
    "weblog.check": ONE,
}
SLOW = ("contents.kills", "contents.memory", "weblog.check")


@pytest.fixture
def lab_class():
    return load("tools.export", "lake.Lake")


@cases(CHECKS, slow=SLOW, ci=CHECKS.keys() - SLOW)
def test_export(cluster, check):
    load("tools.export", check)(cluster)


@pytest.mark.java
@pytest.mark.slow
@on_nodes(1)
def test_spark(cluster):
    load("tools.export", "engines.spark")(cluster)


@pytest.mark.ci
@pytest.mark.short
@on_nodes(1)
def test_few_kills(cluster):
    load("tools.export", "contents.kills")(cluster, rounds=4)
