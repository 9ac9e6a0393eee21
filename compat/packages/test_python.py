"""`pip install` of packaging/python: from a clone, from a git URL and from an sdist, and the inbox without the binary.

The clone's test shares the checkout's release build; MATURIN_PEP517_ARGS can choose another profile.
maturin moves the release binary away for a moment, so run no other check beside that test.
A git URL installs the last commit.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from harness import install

PROJECT = install.ROOT / "packaging/python"
GIT_URL = f"git+{install.ROOT.as_uri()}#subdirectory=packaging/python"
RELEASE = install.ROOT / "compat/packages/release"
BUILD_SECONDS_MAX = 2 * 3600
# For copies of the sources. In the checkout's own `target`, Cargo would later take their build for that of the checkout.
SEPARATE_BUILD = {"CARGO_TARGET_DIR": str(install.ROOT / "target/pip"), "MATURIN_PEP517_ARGS": "--profile dev"}

USE_INBOX = """
import sqlite3

inbox = Inbox(sqlite3.connect(":memory:"), "points")
inbox.create()
print(inbox.is_new("first"), inbox.is_new("first"))
"""


def run(*command: str | Path, cwd: Path, **variables: str) -> str:
    """The output of a command that has to succeed."""
    environment = os.environ | {"MATURIN_NO_INSTALL_RUST": "1"} | variables
    done = subprocess.run(command, cwd=cwd, env=environment, stdin=subprocess.DEVNULL, capture_output=True,
                          text=True, timeout=BUILD_SECONDS_MAX, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture
def programs(tmp_path: Path) -> Path:
    """The folder `bin` of a new virtual environment outside the checkout."""
    install.virtual_environment(tmp_path / "env", "an empty environment", "pip")
    return tmp_path / "env/bin"


def check_package(source: str | Path, programs: Path, work: Path, **variables: str) -> None:
    """Installs the package, and runs the same tests of a user as for the wheel of a release."""
    run(programs / "pip", "install", source, "-r", RELEASE / "requirements.txt", cwd=work, **variables)

    version = run(programs / "python", "-c", "from importlib.metadata import version; print(version('walser'))", cwd=work)
    assert run(programs / "walser", "--version", cwd=work) == f"walser {version}"
    assert run(programs / "python", "-m", "walser", "--version", cwd=work) == f"walser {version}"
    assert list(programs.parent.glob("lib/*/site-packages/walser/py.typed"))
    run(programs / "pytest", shutil.copy(RELEASE / "test_wheel.py", work), cwd=work)


@pytest.mark.cargo
@pytest.mark.slow
def test_from_a_clone(programs: Path, tmp_path: Path) -> None:
    check_package(PROJECT, programs, tmp_path)


@pytest.mark.cargo
@pytest.mark.slow
def test_from_a_git_url(programs: Path, tmp_path: Path) -> None:
    check_package(GIT_URL, programs, tmp_path, **SEPARATE_BUILD)


@pytest.mark.cargo
@pytest.mark.slow
def test_from_an_sdist(programs: Path, tmp_path: Path) -> None:
    run(programs / "pip", "install", "-r", PROJECT / "requirements.txt", cwd=tmp_path)
    run(programs / "maturin", "sdist", "--out", tmp_path, cwd=PROJECT)
    [sdist] = tmp_path.glob("walser-*.tar.gz")

    # An sdist's files all have one old time, so Cargo would take an earlier build of other sources for fresh.
    unpacked = tmp_path / "sdist"
    unpacked.mkdir()
    run("tar", "--touch", "--strip-components=1", "-xf", sdist, cwd=unpacked)
    check_package(unpacked, programs, tmp_path, **SEPARATE_BUILD)


@pytest.mark.ci
def test_inbox_installs_without_rust(programs: Path, tmp_path: Path) -> None:
    (programs / "git").symlink_to(shutil.which("git") or "git")
    run(programs / "pip", "install", f"{GIT_URL}/inbox", cwd=tmp_path, PATH=str(programs))

    program = f"from walser_inbox import Inbox, message_id\n{USE_INBOX}"
    assert run(programs / "python", "-c", program, cwd=tmp_path, PATH=str(programs)) == "True False\n"
    assert list(programs.parent.glob("lib/*/site-packages/walser_inbox/py.typed"))


@pytest.mark.ci
def test_inbox_works_without_the_binary(tmp_path: Path) -> None:
    program = f"from walser import Inbox, message_id\n{USE_INBOX}"
    assert run(sys.executable, "-S", "-c", program, cwd=tmp_path, PATH="", PYTHONPATH=str(PROJECT)) == "True False\n"
