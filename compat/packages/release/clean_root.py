"""A minimal system of this machine's distribution, booted with its own systemd. Needs root.

It has its own files, processes and network, so a package's scripts reach neither this machine's files nor its systemd.
"""

import os
import platform
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

WAIT_SECONDS_MAX = 120
COMMAND_SECONDS_MAX = 1200
VARIABLES = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "DEBIAN_FRONTEND": "noninteractive"}


def run(*command: str | Path) -> str:
    """The output of a command that has to succeed."""
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=COMMAND_SECONDS_MAX, check=False)
    if done.returncode:
        raise RuntimeError(f"{' '.join(map(str, command))} ended with {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout.strip()


def wait_until(condition: Callable[[], object], what: str) -> None:
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {WAIT_SECONDS_MAX} s until {what}")
        time.sleep(0.2)


def bootstrap(root: Path) -> None:
    """Installs the system from apt's mirror. If that is no HTTP address, debootstrap takes its default."""
    suite = platform.freedesktop_os_release()["VERSION_CODENAME"]
    sources = run("apt-get", "indextargets", "--format", "$(REPO_URI)", f"Release: {suite}", "Component: main").split()
    mirrors = [it for it in sources if it.startswith(("http://", "https://"))]

    # In a namespace, debootstrap's mounts end with it even if it is killed.
    run("unshare", "--mount", "debootstrap", "--variant=minbase", "--include=systemd,dbus", suite, root, *mirrors[:1])


def nspawn(root: Path) -> list[str]:
    """The start of a command that runs a container on the root."""
    command = ["systemd-nspawn", f"--directory={root}", "--quiet", "--register=no", "--private-network", "--link-journal=no"]
    command.append(f"--machine=walser-{os.getpid()}")
    if not Path("/run/systemd/system").is_dir():
        # Only systemd could give the container a scope of its own.
        command.append("--keep-unit")
    return command


def run_unbooted(root: Path, line: str) -> str:
    """Runs a shell command without a running systemd, as the build of an image does."""
    return run(*nspawn(root), "--console=pipe", "sh", "-ec", line)


class System:
    """A booted root."""

    def __init__(self, init: int) -> None:
        variables = [f"{name}={value}" for name, value in VARIABLES.items()]
        self._enter = ["nsenter", f"--target={init}", "--all", "--root", "--wd", "env", "-i", *variables]

    def run(self, line: str) -> str:
        """The output of a shell command that has to succeed."""
        return run(*self._enter, "sh", "-ec", line)

    def succeeds(self, line: str) -> bool:
        try:
            self.run(line)
        except RuntimeError:
            return False
        return True


def find_init(supervisor: subprocess.Popen[bytes], log: Path) -> int | None:
    """The container's systemd, once it runs. Before that, the children of systemd-nspawn still see this machine's files."""
    if supervisor.poll() is not None:
        raise RuntimeError(f"systemd-nspawn ended with {supervisor.returncode}:\n{log.read_text(errors='replace')}")

    search = ["pgrep", "--parent", str(supervisor.pid), "--exact", "systemd"]
    found = subprocess.run(search, capture_output=True, check=False).stdout
    return int(found) if found else None


@contextmanager
def booted(root: Path) -> Iterator[System]:
    """Boots the root, and shuts it down afterwards."""
    log = root.with_suffix(".log")
    with log.open("wb") as console:
        supervisor = subprocess.Popen([*nspawn(root), "--boot", "--console=read-only"], stdin=subprocess.DEVNULL, stdout=console,
                                      stderr=console)
    try:
        wait_until(lambda: find_init(supervisor, log), "systemd starts")
        init = find_init(supervisor, log)
        assert init is not None
        assert Path(f"/proc/{init}/root").samefile(root), "the container has another root directory"

        system = System(init)
        wait_until(lambda: system.succeeds("systemctl is-active multi-user.target"), "the system has booted")
        yield system
    finally:
        # The first SIGTERM asks for a shutdown, and the second kills the container.
        supervisor.terminate()
        try:
            supervisor.wait(WAIT_SECONDS_MAX)
        except subprocess.TimeoutExpired:
            supervisor.terminate()
            supervisor.wait()
