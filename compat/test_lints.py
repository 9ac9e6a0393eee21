"""ruff and mypy find nothing in the typed Python code. The files that are older than these lints are left out."""

import subprocess

import pytest

from harness import environments, install
from harness.environments import COMPAT

# mypy reads all of these in one run. A new package belongs here.
PACKAGES = [
    *(f"clients/{it}" for it in ("amqp10", "faithful", "http_api", "jetstream", "mqtt", "nats", "notify", "pairs", "remoting",
                                       "rocketmq", "schemas", "stomp")),
    *(f"faults/{it}" for it in ("alerts", "bounds", "chaos", "contract", "gateway", "levels", "slim.py", "slips")),
    *(f"tools/{it}" for it in ("balance", "export", "insight", "mirror", "outbox", "security", "tiers")),
    *(f"packages/{it}" for it in ("containers", "guide/protocols.py", "guide/servers.py", "helm", "quickstart")),
    *(f"harness/{it}.py" for it in ("cases", "environments", "history", "isolation", "local_address", "natsserver", "ports", "preload",
                                       "results", "scenarios", "suite")),
    *(f"peers/{it}" for it in ("avro", "from_mosquitto", "from_rabbitmq", "jetstream")),
    "conftest.py", "pinned_pytest.py",
]
# Their modules have the same names as others, so each folder gets a run of its own.
FOLDERS = [
    "clients/amqp", "peers/random_programs", "packages/release", "packages/site",
    *(f"../examples/{it}" for it in ("alarm-clock", "auction", "bank", "course-reminder", "once", "sensors")),
    "../bench/scripts", "../packaging/python/walser", "../packaging/python/pack_wheel.py",
]
# Tests need no types, so only ruff reads them.
TESTS = [str(it.relative_to(COMPAT)) for pattern in ("test_*.py", "*/test_*.py") for it in COMPAT.glob(pattern)]
# Fault tests record whatever a client raises.
RUFF = ["check", "--quiet", "--no-cache", "--target-version=py315", "--line-length=132",
        "--per-file-ignores=faults/chaos/**:BLE001"]
# The clients are not installed here, and the harness has no types.
MYPY = ["--strict", "--ignore-missing-imports", "--follow-imports=silent", "--allow-untyped-calls", "--allow-subclassing-any",
        "--python-version=3.15", "--no-namespace-packages", "--no-error-summary", "--exclude=/test_",
        f"--cache-dir={install.RUNS / 'mypy'}"]


def findings(program, *arguments):
    """What a linter prints if it fails."""
    command = [environments.PYTEST.ready() / "bin" / program, *arguments]
    done = subprocess.run(command, cwd=COMPAT, capture_output=True, text=True, check=False)
    return f"{done.stdout}{done.stderr}exit code {done.returncode}\n" if done.returncode else ""


@pytest.mark.ci
def test_ruff():
    found = findings("ruff", *RUFF, *PACKAGES, *FOLDERS, *TESTS)
    assert not found, found


@pytest.mark.ci
def test_mypy():
    found = findings("mypy", *MYPY, *PACKAGES) + "".join(findings("mypy", *MYPY, it) for it in FOLDERS)
    assert not found, found
