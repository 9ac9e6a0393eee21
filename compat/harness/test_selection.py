"""The steps of `cargo xtask ci` and `cargo xtask full` select every test that they should, and name none that does not exist."""

import re
import subprocess
import sys

import pytest

from harness import install
from harness.environments import COMPAT

pytestmark = pytest.mark.ci
STEPS = install.ROOT / "xtask" / "src"


def collected(markers):
    """The ids of tests. This process may have activated clients, but the new one has only pytest."""
    command = [sys.executable, "-m", "pytest", "--collect-only", "--quiet", "-m", markers]
    return [it for it in subprocess.check_output(command, cwd=COMPAT, text=True).splitlines() if "::" in it]


def selects(selection, test):
    return test == selection or test.startswith((f"{selection}/", f"{selection}::", f"{selection}["))


@pytest.mark.parametrize(("markers", "files"), [("ci", ["ci.rs"]), ("not short", ["full/checks.rs", "ci.rs"])], ids=["ci", "full"])
def test_steps_and_tests_match(markers, files):
    source = "".join((STEPS / it).read_text() for it in files)
    if markers != "ci":
        # `full` shares only the public steps of `ci`.
        source = re.sub(r"(?ms)^const \w+: Step = .*?^};", "", source)
    selections = " ".join(re.findall(r'pytest::\w+\(\s*"([^"]+)"', source)).split()
    tests = collected(markers)

    assert [test for test in tests if not any(selects(it, test) for it in selections)] == []
    assert [it for it in selections if not any(selects(it, test) for test in tests)] == []
