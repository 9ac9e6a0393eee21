"""A real Mosquitto, with its files in one folder."""

import getpass
import subprocess
from pathlib import Path

from harness import brokers
from harness.lab import from_conda, until
from peers.from_mosquitto.clients import Lab

PIN = "mosquitto=2.0.20"
OLD_HASH, NEW_HASH = "sha512", "sha512-pbkdf2"


def add_user(file: Path, user: str, password: str, scheme: str = NEW_HASH) -> None:
    """Adds a line to a password file, with Mosquitto's own tool."""
    file.parent.mkdir(parents=True, exist_ok=True)
    file.touch(0o600)
    subprocess.run([from_conda(PIN) / "bin" / "mosquitto_passwd", "-H", scheme, "-b", file, user, password], check=True)


def start(lab: Lab, folder: Path, options: str) -> int:
    """Writes `mosquitto.conf`, starts the broker, and returns its port."""
    port, file = brokers.free_port(), folder / "mosquitto.conf"
    folder.mkdir(parents=True, exist_ok=True)
    file.write_text(f"user {getpass.getuser()}\nlistener {port} 127.0.0.1\n{options}", encoding="utf-8")
    process = lab.spawn([from_conda(PIN) / "sbin" / "mosquitto", "-c", file], folder / "log")
    until("Mosquitto", lambda: process.poll() is not None or brokers.listening(port))
    if process.poll() is not None:
        raise RuntimeError(f"Mosquitto has ended: {(folder / 'log').read_text()}")
    return int(port)
