"""A cluster of each release is upgraded node by node under load."""

import subprocess

from pytest import mark, param

from harness import install

pytestmark = [mark.slow, mark.cargo]
RELEASES = {"0.2": "4ae1dc5", "0.3": "4a70d7a", "0.4": "b71702a"}
# Every order runs first. Then one runs with planted faults, which the checks have to find.
RUNS = {"": "", "-planted": "--planted --order leader-first"}


@mark.parametrize("line", [param(f"--release {commit} {options}", id=version + suffix)
                           for version, commit in RELEASES.items() for suffix, options in RUNS.items()])
def test_release(script, line):
    assert script("faults/upgrade/run.py", line) == 0


def test_nodes_without_their_optional_protocols(script):
    subprocess.run(["cargo", "build", "--no-default-features", "--target-dir", "target/slim"], cwd=install.ROOT, check=True)
    assert script("faults/upgrade/slim.py", "target/slim/debug/walser") == 0
