"""One broker as a child process. It reads the addresses from what `walser start` prints."""

import importlib.metadata
import os
import shutil
import subprocess
import sys
import tempfile
import time
import weakref
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple, Self

# For each protocol: its setting, and the first word of the line with its address.
_PROTOCOLS = {
    "http": ("http.listeners", "console"),
    "rocketmq": ("rocketmq.listeners", "rocketmq"),
    "rocketmq_remoting": ("rocketmq.remoting.listeners", "remoting"),
    "mqtt": ("mqtt.listeners", "mqtt"),
    "amqp": ("amqp.listeners", "amqp"),
    "stomp": ("stomp.listeners", "stomp"),
    "nats": ("nats.listeners", "nats"),
}
_ANY_PORT = "127.0.0.1:0"
_DEFAULTS = {
    **{setting: _ANY_PORT for setting, _ in _PROTOCOLS.values()},
    "listeners": f"PLAINTEXT://{_ANY_PORT}",
    # A test's group has no other members to wait for.
    "group.initial.rebalance.delay.ms": "0",
}
_STOP_SECONDS = 30


class StartError(RuntimeError):
    """The broker has not started. The text has what it said."""


class Address(NamedTuple):
    """Where a protocol listens. `str` gives HOST:PORT."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"{self.host}:{self.port}"


def binary() -> Path:
    """The path of the `walser` program that this package has installed. Used from a checkout, it takes the one on the PATH."""
    try:
        files = importlib.metadata.files("walser") or []
    except importlib.metadata.PackageNotFoundError:
        if found := shutil.which("walser"):
            return Path(found).resolve()
        raise FileNotFoundError("the program walser is not on the PATH") from None
    for file in files:
        if file.name == "walser":
            return Path(str(file.locate())).resolve()
    raise FileNotFoundError("the package walser has no binary; install its wheel again")


class Broker:
    """A running broker with every protocol on a free port of 127.0.0.1, without a login.

    `settings` are those of `walser start --set`. Without `data_dir`, the data is deleted when the broker stops.
    It stops at the end of a `with` block, at `stop`, or once nothing refers to it.
    A protocol that the settings turn off has no address.
    """

    kafka: Address
    http: Address
    rocketmq: Address
    rocketmq_remoting: Address
    mqtt: Address
    amqp: Address
    stomp: Address
    nats: Address

    def __init__(self, settings: Mapping[str, str | int | bool] | None = None, *,
                 data_dir: str | os.PathLike[str] | None = None, timeout: float = 60) -> None:
        if {"log.dirs", "log.dir"} & set(settings or {}):
            raise ValueError("give the folder as data_dir, not as a setting")
        folder = Path(tempfile.mkdtemp(prefix="walser-"))
        self._log = folder / "log"
        self._last_log = ""
        command = [str(binary()), "start", "--data-dir", os.fspath(data_dir or folder / "data")]
        for key, value in {**_DEFAULTS, **(settings or {})}.items():
            command.append(f"--set={key}={str(value).lower() if isinstance(value, bool) else value}")
        with self._log.open("wb") as log:
            self._process = subprocess.Popen(command, env=_environment(), stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self._end = weakref.finalize(self, _end, self._process, folder, os.getpid())
        try:
            self._read_addresses(time.monotonic() + timeout)
        except BaseException:
            self.stop()
            raise

    def _read_addresses(self, deadline: float) -> None:
        while "\nnext " not in (text := self.log()):
            if self._process.poll() is not None:
                raise StartError(f"walser ended with {self._process.returncode}:\n{self.log()}")
            if time.monotonic() > deadline:
                raise StartError(f"walser is not ready in time:\n{text}")
            time.sleep(0.005)
        names = {"listening": "kafka", **{word: name for name, (_, word) in _PROTOCOLS.items()}}
        for words in map(str.split, text.splitlines()):
            if len(words) > 1 and (name := names.pop(words[0], None)):
                host, _, port = words[1].rstrip(",").split("://")[-1].split("/")[0].rpartition(":")
                setattr(self, name, Address(host, int(port)))

    def run(self, *arguments: str, input: str = "", timeout: float | None = 300) -> str:
        """Runs a command such as `"topic", "create", "orders"` against this broker, and returns its output.

        Raises `subprocess.CalledProcessError` if it fails. The reason goes to this program's standard error.
        After `timeout` seconds, it ends the command and raises `subprocess.TimeoutExpired`.
        """
        environment = _environment() | {"WALSER_BOOTSTRAP_SERVER": str(self.kafka)}
        done = subprocess.run([binary(), *arguments], env=environment, input=input, capture_output=True, encoding="utf-8",
                              errors="replace", check=False, timeout=timeout)
        if done.returncode:
            sys.stderr.write(done.stderr)
        done.check_returncode()
        return done.stdout

    def log(self) -> str:
        """What the broker has printed so far."""
        return self._log.read_text("utf-8", "replace") if self._end.alive else self._last_log

    def stop(self) -> None:
        """Stops the broker. A second call does nothing."""
        self._last_log = self.log()
        self._end()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


def _environment() -> dict[str, str]:
    """Without the variables that would configure this broker like the one that the program under test uses."""
    return {name: value for name, value in os.environ.items()
            if not name.startswith(("WALSER_", "KAFKA_")) and name != "CLUSTER_ID"}


def _end(process: subprocess.Popen[bytes], folder: Path, owner: int) -> None:
    # A forked child has a copy of the broker's object.
    if os.getpid() != owner:
        return
    process.terminate()
    try:
        process.wait(_STOP_SECONDS)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
    shutil.rmtree(folder, ignore_errors=True)
