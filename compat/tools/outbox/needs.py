"""What the checks and the benchmark of the outbox need before they import anything."""

import shutil
import sys
from pathlib import Path

from harness import environments, install

CLIENTS = environments.of("tools/outbox", "outbox")
SOURCES = [str(install.ROOT / "examples" / "once"), str(install.ROOT / "packaging" / "python")]


def prepare() -> None:
    """Installs PostgreSQL, and makes the example and the Python package importable."""
    if not shutil.which("initdb") and not any(Path("/usr/lib/postgresql").glob("*/bin/initdb")):
        install.apt("postgresql")
    install.need("openssl", "openssl")
    sys.path += [it for it in SOURCES if it not in sys.path]
