"""A real cause raises each alert rule in a real Prometheus."""

from pytest import mark, param

pytestmark = [mark.slow, mark.root]


@mark.parametrize("line", [
    param("", id="all-nodes3"),
])
def test_alerts(script, line):
    assert script("faults/alerts/run.py", line) == 0
