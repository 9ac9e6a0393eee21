"""The command that the quickstart prints for each protocol works, on one node and on three."""

from pytest import mark

pytestmark = [mark.ci, mark.java]


def test_quickstart(script):
    assert script("packages/quickstart/run.py") == 0
