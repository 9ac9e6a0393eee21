"""The commands of docs/guide print what the pages show."""

from pytest import mark

pytestmark = [mark.ci, mark.slow, mark.java, mark.micromamba]


def test_guide(script):
    assert script("packages/guide/run.py") == 0
