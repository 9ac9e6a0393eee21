"""Runs ruff and mypy on the folders that are typed; `cargo xtask full python` runs it."""

import os
import subprocess
import sys
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent))

from harness import install

# A new folder belongs here.
FOLDERS = ["alerts", "amqp", "amqp10", "avro", "balance", "bounds", "chaos", "containers", "contract", "endurance",
           "export", "find", "from_mosquitto", "from_rabbitmq", "gateway", "http_api", "insight", "levels", "lint", "mirror", "mqtt", "outbox", "pairs",
           "peers", "quickstart", "rocketmq", "nats", "notify", "release", "remoting", "site", "../packaging/python/walser",
           "schemas", "security", "slips", "stomp", "tiers", "upgrade", "../examples/alarm-clock", "../examples/auction", "../examples/bank",
           "../examples/course-reminder", "../examples/once", "../examples/sensors",
           "guide/protocols.py", "harness/local_address.py",
           "harness/natsserver.py", "harness/ports.py", "harness/results.py", "harness/scenarios.py", "harness/suite.py"]
# Fault tests record whatever a client raises.
RUFF = ["check", "--quiet", "--no-cache", "--line-length=132", "--per-file-ignores=chaos/**:BLE001"]
# The clients are not installed here, and the harness has no types.
MYPY = ["--strict", "--ignore-missing-imports", "--follow-imports=silent", "--allow-untyped-calls", "--allow-subclassing-any",
        "--no-namespace-packages", "--no-error-summary", "--exclude=/test_", f"--cache-dir={install.RUNS / 'mypy'}"]


def main() -> int:
    """Returns 0 if neither tool has a finding."""
    tools = install.python_tool("lint", HERE / "requirements.txt").ready() / "bin"
    os.chdir(HERE.parent)
    commands = [[tools / "ruff", *RUFF, *FOLDERS], *([tools / "mypy", *MYPY, folder] for folder in FOLDERS)]
    return sum(subprocess.call(command) != 0 for command in commands)


if __name__ == "__main__":
    sys.exit(main())
