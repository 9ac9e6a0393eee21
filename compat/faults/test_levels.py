"""Each level of delivery keeps its promise under kills and splits."""

from pytest import mark, param

pytestmark = [mark.slow, mark.root]


@mark.parametrize("line", [
    param("--repeats 1", id="all-nodes5"),
])
def test_levels(script, line):
    assert script("faults/levels/run.py", line) == 0
