"""STOMP beside RabbitMQ. The complete run writes docs/results/stomp.json."""

from pytest import mark, param


@mark.parametrize("line", [
    param("--nodes 3 --client frames python --check scenarios", id="frames+python-scenarios-nodes3", marks=[mark.ci, mark.short]),
    param("", id="complete", marks=[mark.slow, mark.node, mark.rabbitmq]),
])
def test_stomp(script, line):
    assert script("clients/stomp/run.py", line) == 0
