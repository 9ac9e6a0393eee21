"""The manual builds as a site, and its links lead somewhere."""

from pytest import mark

pytestmark = [mark.cargo]


def test_site(script):
    assert script("packages/site/run.py") == 0
