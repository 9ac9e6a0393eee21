"""RocketMQ's classic protocol. The complete run writes docs/results/rocketmq-remoting.json."""

from pytest import mark, param

pytestmark = [mark.root, mark.java]


@mark.parametrize("line", [
    param("--quick", id="java5-nodes3", marks=[mark.ci, mark.short]),
    param("", id="complete", marks=[mark.slow, mark.go]),
])
def test_remoting(script, line):
    assert script("clients/remoting/run.py", line) == 0


def test_edges(script):
    assert script("clients/remoting/edges.py") == 0
