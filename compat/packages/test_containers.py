"""The Compose file and the StatefulSet, as processes in network namespaces."""

from pytest import mark

pytestmark = [mark.root]


def test_containers(script):
    assert script("packages/containers/run.py") == 0
