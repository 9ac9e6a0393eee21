"""The virtual environments of the checks, and how a running process gets their packages.

pytest's own environment has no client. A test imports its clients only after `activate`, so collecting tests installs nothing.
"""

import importlib
import sys
from pathlib import Path

from harness import install
from harness.cache import Tool

COMPAT = install.ROOT / "compat"


def of(suite: str, name: str) -> Tool:
    """The environment with the packages that a suite's `requirements.txt` pins."""
    tool: Tool = install.python_tool(name, COMPAT / suite / "requirements.txt")
    return tool


PYTEST = of(".", "pytest")
KAFKA: Tool = install.PYTHON_CLIENTS
# One client for each protocol.
ALL_PROTOCOLS = of("clients/pairs", "pairs-python")


def activate(environment: Tool) -> Path:
    """Installs an environment, and lets this process import its packages. Returns its Python."""
    directory: Path = environment.ready()
    packages = str(next(directory.glob("lib/python*/site-packages")))
    if packages not in sys.path:
        sys.path.insert(1, packages)

    # The environment's own Python loads this at its start. It keeps RocketMQ's client from probing a public address.
    importlib.import_module("harness.local_address")
    return directory / "bin" / "python"
