"""Every flow with every Kafka client. `test_flows[all-nodes1]` fails if it changes docs/results/kafka.json."""

from pytest import mark, param


@mark.parametrize("line", [
    param("--client=confluent-kafka --client=kafka-clients", id="librdkafka+java-nodes1", marks=[mark.ci, mark.short, mark.java]),
    param("--check", id="all-nodes1", marks=[mark.slow, mark.cargo, mark.go, mark.java, mark.node]),
])
def test_flows(script, line):
    assert script("clients/kafka/run.py", line) == 0


@mark.parametrize("line", [
    param("--nodes 3", id="all-nodes3", marks=[mark.slow, mark.cargo, mark.go, mark.java, mark.node]),
])
def test_failover(script, line):
    assert script("clients/kafka/run.py", line) == 0


@mark.parametrize("line", [
    param("--login scram", id="scram", marks=[mark.slow, mark.cargo, mark.go, mark.java, mark.node]),
    param("--login certificate", id="certificate", marks=[mark.slow, mark.cargo, mark.go, mark.java, mark.node]),
])
def test_login(script, line):
    assert script("clients/kafka/run.py", line) == 0
