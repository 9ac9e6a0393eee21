"""The cache of what only checks need: installed clients and compiled helper programs, outside the checkout.

Owns: where the cache is, its locks, and when a tool in it is complete. Each tool has one directory for each set of
pins, so checkouts with different pins never disturb each other. Invariant: a directory without its `.installed`
file is half installed; it is removed and installed again, never used. That file is written last, after a sync.
Does not: know any tool, or hold what a run writes (`install.RUNS`).

`cargo xtask` keeps the builds of the fuzz targets and of `compat/peers/differential` in the same cache (`xtask/src/cache.rs`).
"""

import contextlib
import fcntl
import functools
import hashlib
import os
import shutil
import subprocess
import time
from pathlib import Path

# Set to a directory, it is the cache. Not WALSER_...: the broker reads those variables as settings.
VARIABLE = "XTASK_CACHE"
COMPLETE = ".installed"
# A directory with other pins goes when nobody has used it for this long.
UNUSED_SECONDS_MAX = 30 * 24 * 3600


def directory(environment):
    """Where the cache is: as VARIABLE says, else `walser-checks` in the user's cache directory."""
    if environment.get(VARIABLE):
        return Path(environment[VARIABLE]).absolute()
    user = environment.get("XDG_CACHE_HOME", "")
    # The specification has relative paths ignored.
    return (Path(user) if os.path.isabs(user) else Path.home() / ".cache") / "walser-checks"


CACHE = directory(os.environ)


@contextlib.contextmanager
def lock(path, why=None):
    """Holds a lock file, against all processes and threads of this machine; prints `why` if it has to wait."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with open(path, "w", encoding="utf-8") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            if why:
                print(f"    waiting: {why}", flush=True)
            fcntl.flock(file, fcntl.LOCK_EX)
        yield


def digest(pins):
    """A digest of strings, and of the files that paths name."""
    total = hashlib.sha256()
    for pin in pins:
        part = pin.read_bytes() if isinstance(pin, Path) else pin.encode()
        total.update(len(part).to_bytes(8, "big") + part)
    return total.hexdigest()[:16]


class Tool:
    """One tool; `install(directory)` fills an empty directory, whose path it may keep."""

    def __init__(self, name, pins, install, root=CACHE):
        self.name = name
        self._pins = pins
        self._install = install
        self._root = root

    @functools.cached_property
    def directory(self):
        """Where it is installed, or will be."""
        return self._root / self.name / digest(self._pins)

    def ready(self):
        """Installs it if it is not there; returns its directory."""
        complete = self.directory / COMPLETE
        with lock(self._root / f"{self.name}.lock", f"{self.name} is being installed"):
            if not complete.is_file():
                if self.directory.exists():
                    shutil.rmtree(self.directory)
                self.directory.mkdir(parents=True)
                self._install(self.directory)
                # After a power cut the file below must not stand beside files that are empty.
                subprocess.run(["sync", "-f", str(self.directory)], check=True)
                self._remove_unused()
            # Its time says when the tool was last used.
            complete.touch()
        return self.directory

    def _remove_unused(self):
        for other in (self._root / self.name).iterdir():
            complete = other / COMPLETE
            if other != self.directory and (
                not complete.is_file() or complete.stat().st_mtime < time.time() - UNUSED_SECONDS_MAX
            ):
                shutil.rmtree(other)
