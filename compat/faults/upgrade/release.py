"""The releases that a cluster is upgraded from. Builds their binaries from this repository's history, once, into the checks' cache."""

import os
import shutil
import subprocess
from functools import partial
from pathlib import Path
from typing import NamedTuple

from harness import cache, install


class Release(NamedTuple):
    """A released commit."""

    commit: str
    # What `walser --version` prints.
    version: str
    # The version of a cluster with such a node.
    cluster_version: int
    # What it serves besides Kafka, RocketMQ and HTTP.
    protocols: tuple[str, ...]


RELEASES = {it.commit[:7]: it for it in (
    Release("4ae1dc5607612ec4de46c281f71798ef3a44494e", "walser 0.1.0", 1, ()),
    Release("4a70d7aa4cd243d7b6dc9f8b93fe9ef1099e5473", "walser 0.3.0", 2, ("mqtt", "amqp", "nats")),
    Release("b71702ae61959cea79e6782976e4bdbc04e13ba4", "walser 0.4.0", 6, ("mqtt", "amqp", "nats")),
)}
# The version of a cluster whose nodes all run this checkout.
CLUSTER_VERSION = 9
# The newest release from which an upgrade raises that version.
BEFORE_THIS_VERSION = [name for name, it in RELEASES.items() if it.cluster_version < CLUSTER_VERSION][-1]
# A build of the broker, on a small machine that may do much else.
BUILD_SECONDS_MAX = 3600


def build(name: str, directory: Path) -> None:
    """Leaves only the binary in the directory. It is not optimized, which would more than double the time of the build."""
    commit = RELEASES[name].commit
    git = ["git", "-C", str(install.ROOT)]
    try:
        install.run(f"release {name}", [*git, "cat-file", "-e", f"{commit}^{{commit}}"])
    except install.CannotInstall as error:
        raise install.CannotInstall(
            f"the history of this checkout does not reach release {name}. Run `git fetch --unshallow` in a shallow "
            "clone, or name a binary of that commit with --old PATH",
        ) from error
    print(f"    building release {name}, which takes some minutes the first time", flush=True)
    source, archive = directory / "source", directory / "source.tar"
    source.mkdir()
    install.run(f"release {name}", [*git, "archive", f"--output={archive}", commit])
    install.run(f"release {name}", ["tar", "-xf", str(archive), "-C", str(source)])
    cargo = [os.environ.get("CARGO", "cargo"), "build", "--locked", "--package", "walser"]
    # Like the released binary, this one has no debug assertions and no overflow checks.
    profile = {f"CARGO_PROFILE_DEV_{name}": "false" for name in ("DEBUG", "DEBUG_ASSERTIONS", "OVERFLOW_CHECKS", "INCREMENTAL")}
    install.run(f"release {name}", [*cargo, "--target-dir", str(source / "target")], cwd=source, env=os.environ | profile,
                seconds=BUILD_SECONDS_MAX)
    shutil.copy(source / "target" / "debug" / "walser", directory / "walser")
    shutil.rmtree(source)
    archive.unlink()


def binary(name: str) -> Path:
    """The released binary; raises CannotInstall."""
    return Path(cache.Tool(f"released-{name}", [RELEASES[name].commit, "unoptimized"], partial(build, name)).ready()) / "walser"


def name_of(program: Path) -> str | None:
    """The release whose version a binary prints."""
    printed = subprocess.run([program, "--version"], capture_output=True, text=True, check=False).stdout.strip()
    return next((name for name, it in RELEASES.items() if it.version == printed), None)
