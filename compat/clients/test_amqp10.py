"""AMQP 1.0 and JMS beside Artemis and RabbitMQ. The complete run writes docs/results/amqp10.json."""

from pytest import mark, param


@mark.parametrize("line", [
    param("--nodes 3 --client proton --check scenarios", id="proton-scenarios-nodes3", marks=[mark.ci, mark.short]),
    param("", id="complete", marks=[mark.slow, mark.java, mark.node, mark.rabbitmq]),
])
def test_amqp10(script, line):
    assert script("clients/amqp10/run.py", line) == 0
