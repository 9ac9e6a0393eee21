"""Builds and runs one small application for each official client.

An application gets ENDPOINTS TOPIC ACCESS_KEY SECRET_KEY as arguments, and commands on its input:

- `normal BODY`, `fifo BODY GROUP`, `delay BODY TIME_MS`, `recall BODY TIME_MS`, `priority BODY N`, `commit BODY`,
  `lite BODY NAME`, `rollback BODY` and `orphan BODY` send a message with the tag `t`, the key `k` and the property
  `p=v`;
- `push GROUP TOPIC` and `simple GROUP TOPIC` start a consumer, and `follow GROUP NAME` one of a lite topic.

It prints `done` or `failed WHY` for each. Its checker rolls back bodies that begin with `undone`, and commits others.
Consumers print `got GROUP BODY ATTEMPT TIME_MS TAG/KEY/PROPERTY`. They fail `poison` always and `flaky` once.
The application for Python also prints `id BODY ID` for each message that it sends or gets.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path

from harness import install
from harness.cache import CACHE, Tool

HERE = Path(__file__).resolve().parent
PYTHON = install.python_tool("rocketmq-python", HERE / "requirements.txt")


def enter_python() -> None:
    """Restarts the program with the Python that has the clients."""
    if Path(sys.prefix) != PYTHON.ready():
        python = str(PYTHON.directory / "bin" / "python")
        os.execve(python, [python, *sys.argv], os.environ | {"GRPC_VERBOSITY": "ERROR"})


def build(client: str, directory: Path) -> None:
    """Fetches a client, and compiles and checks its application."""
    shutil.copytree(HERE / client, directory, dirs_exist_ok=True, copy_function=shutil.copy)
    if client in ("java", "apache"):
        install.jdk()
        install.need("mvn", "maven")
        install.jars("RocketMQ", directory)
        steps = [["javac", "-proc:none", "-cp", "lib/*", "App.java"]] if client == "java" else []
    elif client == "rust":
        target = CACHE / "rocketmq-rust-target"
        steps = [["cargo", "build", "--locked", "--quiet", "--target-dir", str(target)],
                 ["install", "-D", f"{target}/debug/app", "bin/rocketmq"]]
    elif client == "go":
        steps = [[install.go(), "build", "-buildvcs=false", "-o", "bin/", "./..."]]
    else:
        install.need("npm", "npm")
        steps = [["npm", "install", "--no-package-lock", "--no-audit", "--no-fund", "--ignore-scripts"],
                 ["npm", "run", "build"]]
    for step in steps:
        install.run(f"RocketMQ's {client} client", step, cwd=directory, env=dict(os.environ, GOTOOLCHAIN="local"),
                    seconds=install.RUST_SECONDS_MAX)


def built(client: str) -> Path:
    """The folder with what `build` has made."""
    sources = sorted((HERE / client).rglob("*.*"))
    return Path(Tool(f"rocketmq-{client}", sources, lambda it: build(client, it)).ready())


def isolate(programs: list[str]) -> None:
    """Builds these programs, and restarts in a network that has only loopback. Clients probe public addresses to learn
    their own."""
    if "ROCKETMQ_ISOLATED" not in os.environ:
        for program in programs:
            built(program)
        install.need("ip", "iproute2")
        os.execvpe("unshare", ["unshare", "--net", sys.executable, *sys.argv], os.environ | {"ROCKETMQ_ISOLATED": "1"})
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    # The Rust client panics without a MAC address. This device has one, and stays down.
    subprocess.run(["ip", "link", "add", "type", "veth"], check=True)


def command(client: str, home: Path) -> list[str]:
    """What starts an application. Clients write their logs below `home`."""
    if client == "python":
        return [sys.executable, str(HERE / "python_app.py")]
    folder = built(client)
    if client == "java":
        return ["java", *install.JVM_OPTIONS, f"-Duser.home={home}", "-cp", f"{folder}:{folder}/lib/*", "App"]
    return ["node", str(folder / "app.js")] if client == "node" else [str(folder / "bin" / "rocketmq")]


class Process:
    """A program whose output is read by lines."""

    def __init__(self, output: Path, arguments: list[str]) -> None:
        self.output = output
        home = {"HOME": str(output.parent), "user.home": str(output.parent)}
        with output.open("wb") as out, output.with_suffix(".log").open("wb") as log:
            self.process = subprocess.Popen(arguments, stdin=subprocess.PIPE, stdout=out, stderr=log,
                                            cwd=output.parent, env=os.environ | home, bufsize=0)

    def tell(self, line: str) -> None:
        """Writes to its input."""
        assert self.process.stdin
        self.process.stdin.write(f"{line}\n".encode())

    def lines(self, *beginnings: str) -> list[list[str]]:
        """The words of the complete lines with one of these beginnings."""
        if self.process.poll():
            raise RuntimeError(f"{self.output.stem} ended with code {self.process.returncode}")
        return [line.split() for line in self.output.read_text().split("\n")[:-1] if line.startswith(beginnings)]

    def kill(self) -> None:
        """Ends it, if it still runs."""
        self.process.kill()
        self.process.wait()
