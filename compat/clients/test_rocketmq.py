"""RocketMQ's gRPC protocol. The complete run writes docs/results/rocketmq.json."""

from pytest import mark, param

pytestmark = [mark.root]


@mark.parametrize("line", [
    param("--nodes 3 --client python --check types together leases hidden resets trims subscriptions rights owners",
          id="python-nodes3", marks=[mark.ci, mark.short]),
    param("", id="complete", marks=[mark.slow, mark.cargo, mark.go, mark.java, mark.node]),
])
def test_rocketmq(script, line):
    assert script("clients/rocketmq/run.py", line) == 0
