"""Every rule, for every way in, under every event. `all` writes docs/results/contract.json."""

from pytest import mark, param

pytestmark = [mark.root, mark.go]


@mark.parametrize("line", [
    param("--quick", id="quick", marks=[mark.ci, mark.short]),
    param("", id="all", marks=mark.slow),
    param("--plant", id="planted", marks=mark.slow),
])
def test_events(script, line):
    assert script("faults/contract/run.py", line) == 0


@mark.slow
def test_random_events_for_an_hour(script):
    assert script("faults/contract/run.py", "--chaos 60 --rate 7000") == 0
