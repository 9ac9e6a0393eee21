"""AMQP 0-9-1 beside RabbitMQ. The complete run writes docs/results/amqp.json."""

from pytest import mark, param


@mark.parametrize("line", [
    param("--nodes 3 --check scenarios rights", id="scenarios+rights-nodes3", marks=[mark.ci, mark.short]),
    param("", id="complete", marks=[mark.slow, mark.go, mark.java, mark.node, mark.rabbitmq]),
])
def test_amqp(script, line):
    assert script("clients/amqp/run.py", line) == 0
