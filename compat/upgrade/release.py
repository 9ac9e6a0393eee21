"""Builds the released binary from this repository's history, once, into the checks' cache."""

import os
import shutil
from pathlib import Path

from harness import cache, install

COMMIT = "4ae1dc5607612ec4de46c281f71798ef3a44494e"
NAME = COMMIT[:7]
# A release build of the whole workspace, on a small machine that may do much else.
BUILD_SECONDS_MAX = 3600


def build(directory: Path) -> None:
    """Leaves only the binary in the directory."""
    git = ["git", "-C", str(install.ROOT)]
    try:
        install.run(f"release {NAME}", [*git, "cat-file", "-e", f"{COMMIT}^{{commit}}"])
    except install.CannotInstall as error:
        raise install.CannotInstall(
            f"the history of this checkout does not reach release {NAME}. Run `git fetch --unshallow` in a shallow "
            "clone, or name a binary of that commit with --old PATH",
        ) from error
    print(f"    building release {NAME}, which takes some minutes the first time", flush=True)
    source, archive = directory / "source", directory / "source.tar"
    source.mkdir()
    install.run(f"release {NAME}", [*git, "archive", f"--output={archive}", COMMIT])
    install.run(f"release {NAME}", ["tar", "-xf", str(archive), "-C", str(source)])
    cargo = [os.environ.get("CARGO", "cargo"), "build", "--release", "--locked", "--package", "walser"]
    install.run(f"release {NAME}", [*cargo, "--target-dir", str(source / "target")], cwd=source, seconds=BUILD_SECONDS_MAX)
    shutil.copy(source / "target" / "release" / "walser", directory / "walser")
    shutil.rmtree(source)
    archive.unlink()


def binary() -> Path:
    """The released binary; raises CannotInstall."""
    return Path(cache.Tool("released", [COMMIT], build).ready()) / "walser"
