"""Random client programs get the same results from Walser and from RabbitMQ, Mosquitto, nats-server and RocketMQ."""

from pytest import mark, param

pytestmark = [mark.slow, mark.go, mark.java, mark.micromamba, mark.rabbitmq]


@mark.parametrize("line", [
    param("", id="all-nodes1"),
])
def test_random_programs(script, line):
    assert script("peers/random_programs/run.py", line) == 0
