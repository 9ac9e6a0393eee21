"""A cluster in which some nodes are built without a protocol that it uses."""

import subprocess

from pytest import mark

from harness import install

pytestmark = [mark.slow, mark.cargo]


def test_nodes_without_their_optional_protocols(script):
    subprocess.run(["cargo", "build", "--no-default-features", "--target-dir", "target/slim"], cwd=install.ROOT, check=True)
    assert script("faults/slim.py", "target/slim/debug/walser") == 0
