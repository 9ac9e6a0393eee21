"""Installs the clients and runs the tests of the HTTP API; `cargo xtask full http` runs it."""

import argparse
import os
import subprocess
import sys
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parents[1]))

from harness import install


def main() -> int:
    """Returns pytest's exit code. Unknown arguments go to pytest."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=install.WALSER)
    parser.add_argument("--examples", default="10", help="requests that schemathesis makes up for each route")
    parser.add_argument("--part", choices=["scale", "busy", "prometheus"], help="run this file instead of the tests")
    chosen, rest = parser.parse_known_args()
    clients = install.python_tool("http", HERE / "requirements.txt").ready()
    install.RUNS.mkdir(parents=True, exist_ok=True)
    what = ["-s", HERE / f"{chosen.part}.py"] if chosen.part else [HERE]
    return subprocess.run(
        [clients / "bin/python", "-m", "pytest", "-q", "--tb=short", "-p", "no:cacheprovider",
         f"--basetemp={install.RUNS / 'http'}", *what, *rest],
        env={**os.environ, "HTTP_BINARY": str(chosen.binary.resolve()), "HTTP_EXAMPLES": chosen.examples,
             "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "no_proxy": "*"},
        check=False,
    ).returncode


if __name__ == "__main__":
    sys.exit(main())
