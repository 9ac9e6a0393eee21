"""Gives a page free ports and real clients for the protocols beside Kafka's and HTTP.

The clients are those that the checks of each protocol pin and cache. An example has to name its port, so that it can be replaced.
"""

import re
from pathlib import Path

from clients.remoting import builds
from harness import install, ports
from packages.guide.pages import Block

# The default port of each name that `--protocols` takes.
DEFAULT_PORTS = {"amqp": 5672, "mqtt": 1883, "nats": 4222, "rocketmq": 8081, "rocketmq-remoting": 9876, "stomp": 61613}
# The folder whose requirements.txt pins each Python module.
FOLDERS = {"nats": "nats", "paho": "mqtt", "pika": "amqp", "proton": "amqp", "rocketmq": "rocketmq", "stomp": "amqp"}
# Runs the command that follows it in a network that has only loopback.
OWN_NETWORK = ["unshare", "--map-root-user", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
IMPORT = re.compile(r"^(?:from|import) (\w+)", re.MULTILINE)


class Ports:
    """A free port for each default port that the commands of a page name."""

    def __init__(self, commands: str) -> None:
        served = {"rocketmq", *",".join(re.findall(r"--protocols[ =](\S+)", commands)).split(",")}
        self.free: dict[str, str] = {}
        self.settings: dict[str, str] = {}
        for name, default in DEFAULT_PORTS.items():
            if re.search(rf"\b{default}\b", commands):
                port = self.free[str(default)] = str(ports.free_port())
                # A listener switches its protocol on. A page that forgets `--protocols` has to fail, as its reader would.
                if served & {name, "all"}:
                    self.settings[f"WALSER_{name.upper().replace('-', '_')}_LISTENERS"] = f"127.0.0.1:{port}"

    def replace(self, command: str) -> str:
        """The command with the free ports."""
        return re.sub(r"\b\d+\b", lambda number: self.free.get(number[0], number[0]), command)

    def restore(self, printed: str) -> str:
        """The output with the default ports."""
        for default, port in self.free.items():
            printed = printed.replace(f"127.0.0.1:{port}", f"127.0.0.1:{default}")
        return printed


def python(program: str) -> Path:
    """The Python that has the client which a program imports. Kafka's clients are the default."""
    for module in IMPORT.findall(program):
        if folder := FOLDERS.get(module):
            tool = install.python_tool(f"{folder}-python", install.ROOT / "compat" / "clients" / folder / "requirements.txt")
            return Path(tool.ready(), "bin", "python")
    return Path(install.PYTHON)


def classpath() -> str:
    """The libraries of a Java example: RocketMQ's classic client."""
    install.jdk()
    return f"{builds.jars('java5')}/*"


def prepare(blocks: list[Block]) -> None:
    """Installs the clients of these blocks."""
    for block in blocks:
        if block.not_run is None and block.kind == "python":
            python(block.text)
        elif block.not_run is None and block.kind == "java":
            classpath()


def needs_own_network(commands: str) -> bool:
    """RocketMQ's clients probe public addresses to learn their own, so their pages get only loopback."""
    return "rocketmq" in IMPORT.findall(commands) or "org.apache.rocketmq" in commands
