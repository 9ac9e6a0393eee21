"""Kafka's own tools administer Walser."""

from pytest import mark, param

pytestmark = [mark.java]


@mark.parametrize("line", [
    param("--only apis", id="apis"),
    param("--only settings", id="settings"),
    param("--only moves", id="moves"),
])
def test_admin(script, line):
    assert script("tools/admin/run.py", line) == 0
