"""The Helm chart in a real control plane, with its pods under Podman."""

from pytest import mark, param

pytestmark = [mark.root, mark.micromamba, mark.slow]


@mark.parametrize("scenario", [param("life", marks=mark.java), param("options", marks=mark.java), "rendered", "small"])
def test_kubernetes(script, scenario):
    assert script("packages/helm/run.py", scenario) == 0
