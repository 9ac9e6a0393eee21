"""Builds one small program for each real client, and runs it.

A program gets two URLs and a name for its queues. It declares, publishes with confirms, consumes, acknowledges, and
answers a request. Then it prints `ok`. Its two connections go to different nodes.
"""

import os
import shutil
import subprocess
from contextlib import ExitStack
from pathlib import Path

from harness import brokers, install
from harness.cache import Tool
from harness.lab import PATIENCE_SECONDS

HERE = Path(__file__).resolve().parent
PYTHON = install.python_tool("amqp-python", HERE / "requirements.txt")
# The folder of each client's program, and its file or class.
PROGRAMS = {"aio-pika": "python/with_aio_pika.py", "celery": "python/with_celery.py",
            "celery-quorum": "python/with_celery_quorum.py", "amqplib": "node/app.js", "go": "go/app",
            "java": "java/Plain", "spring": "java/Spring"}
# The programs of `failover.py`.
RECOVERING = {"pika": "python/recovering.py", "java": "java/Recovering"}


def site_packages() -> str:
    """The folder that has pika."""
    return str(next(PYTHON.ready().glob("lib/python*/site-packages")))


def build(folder: str, directory: Path) -> None:
    """Fetches clients, and compiles their programs."""
    shutil.copytree(HERE / folder, directory, dirs_exist_ok=True, copy_function=shutil.copy)
    if folder == "go":
        steps = [[install.go(), "vet", "."], [install.go(), "build", "-buildvcs=false", "-o", "app", "."]]
    elif folder == "node":
        install.need("npm", "npm")
        steps = [["npm", "install", "--no-package-lock", "--no-audit", "--no-fund", "--ignore-scripts"], ["npm", "run", "build"]]
    else:
        install.jdk()
        install.need("mvn", "maven")
        install.jars("AMQP clients", directory)
        sources = [it.name for it in directory.glob("*.java")]
        steps = [["javac", "-proc:none", "-cp", "lib/*", *sources]] if sources else []
    for step in steps:
        install.run(f"the AMQP client for {folder}", step, cwd=directory, env=dict(os.environ, GOTOOLCHAIN="local"))


def built(folder: str) -> Path:
    """Where the programs of a folder are. They are built if they are missing."""
    return Path(Tool(f"amqp-{folder}", sorted((HERE / folder).glob("*.*")), lambda it: build(folder, it)).ready())


def command(program: str) -> list[str]:
    """What starts a program."""
    folder, name = program.split("/")
    if folder == "python":
        return [str(PYTHON.ready() / "bin" / "python"), str(HERE / program)]
    home = built(folder)
    if folder == "java":
        return ["java", *install.JVM_OPTIONS, "-cp", f"{home}:{home}/lib/*", name]
    return ["node"] * (folder == "node") + [str(home / name)]


def run(work: Path, client: str, ports: list[int], cleanup: ExitStack) -> None:
    """Runs a client's program to its end."""
    log = work / f"{client}.log"
    arguments = [*command(PROGRAMS[client]), *(f"amqp://guest:guest@127.0.0.1:{port}" for port in (ports[0], ports[-1])), f"app-{client}"]
    process = subprocess.Popen(arguments, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=cleanup.enter_context(log.open("wb")),
                               cwd=work, text=True, start_new_session=True)
    cleanup.callback(brokers.kill_group, process)
    try:
        output = process.communicate(timeout=2 * PATIENCE_SECONDS)[0]
        end = f"exit code {process.returncode}"
    except subprocess.TimeoutExpired:
        output, end = "", "no end"
    if output.split()[-1:] != ["ok"] or process.returncode:
        causes = [it for it in log.read_text(errors="replace").splitlines() if it[:1].strip() and not it.startswith("Node.js")]
        raise RuntimeError(f"expected ok, found {end}: {causes[-1] if causes else '':.300} (see {log})")
