"""A move from RabbitMQ: definitions, policies, the management API, and its tools."""

from pytest import mark, param

pytestmark = [mark.slow, mark.go, mark.java, mark.rabbitmq]


@mark.parametrize("line", [
    param("--nodes 1", id="all-nodes1"),
    param("--nodes 3", id="all-nodes3"),
])
def test_from_rabbitmq(script, line):
    assert script("peers/from_rabbitmq/run.py", line) == 0
