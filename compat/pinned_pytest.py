"""Installs the pinned pytest, and runs it with this program's arguments. `cargo xtask pytest` calls it."""

import os
import sys

from harness import environments

if __name__ == "__main__":
    python = environments.PYTEST.ready() / "bin" / "python"
    os.execv(python, [python, "-m", "pytest", *sys.argv[1:]])
