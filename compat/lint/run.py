"""Runs ruff and mypy on the folders that are typed; `cargo xtask full python` runs it."""

import os
import subprocess
import sys
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent))

from harness import install

# A new folder belongs here.
FOLDERS = [
    *(f"clients/{it}" for it in ("amqp", "amqp10", "http_api", "mqtt", "nats", "notify", "pairs", "remoting", "rocketmq", "schemas", "stomp")),
    *(f"faults/{it}" for it in ("alerts", "bounds", "chaos", "contract", "gateway", "levels", "slips", "upgrade")),
    *(f"peers/{it}" for it in ("avro", "from_mosquitto", "from_rabbitmq", "random_programs")),
    *(f"tools/{it}" for it in ("balance", "export", "find", "insight", "mirror", "outbox", "security", "tiers")),
    *(f"packages/{it}" for it in ("containers", "guide/protocols.py", "quickstart", "release", "site")),
    *(f"harness/{it}.py" for it in ("local_address", "natsserver", "ports", "results", "scenarios", "suite")),
    *(f"../examples/{it}" for it in ("alarm-clock", "auction", "bank", "course-reminder", "once", "sensors")),
    "../bench/scripts", "../packaging/python/walser", "lint",
]
# Fault tests record whatever a client raises.
RUFF = ["check", "--quiet", "--no-cache", "--line-length=132", "--per-file-ignores=faults/chaos/**:BLE001"]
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
