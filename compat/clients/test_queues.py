"""Share groups and dead-letter topics with the Java client, franz-go and Kafka's tools."""

from pytest import mark, param

pytestmark = [mark.slow, mark.go, mark.java]


@mark.parametrize("line", [
    param("--nodes 1", id="all-nodes1"),
    param("--nodes 3", id="all-nodes3"),
])
def test_queues(script, line):
    assert script("clients/queues/run.py", line) == 0
