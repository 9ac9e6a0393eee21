"""Builds one small application for each real client, and runs flows with it.

An application gets URL VERSION CLIENT_ID as arguments, keeps its session, and connects again by itself. Its commands are
`sub FILTER QOS` and `pub NAME QOS RETAIN PAYLOAD`. It prints `ready` for each connection, `done` for each command, and
`got NAME PAYLOAD QOS RETAIN` for each message.
"""

import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from clients.mqtt.lab import HERE, Lab, mosquitto, until
from clients.mqtt.packets import expect
from harness import brokers, install
from harness.cache import Tool

PYTHON = install.python_tool("mqtt-python", HERE / "requirements.txt")
# The levels of the protocol and the transports that are tried with each client.
CLIENTS = {
    "python": ((4, 5), ("tcp", "ws")),
    "node": ((4, 5), ("tcp", "ws")),
    "java": ((4,), ("tcp", "ws")),
    "go": ((4,), ("tcp", "ws")),
    "hivemq": ((5,), ("tcp",)),
}


def build(folder: str, directory: Path) -> None:
    """Fetches clients, and compiles their applications."""
    shutil.copytree(HERE / folder, directory, dirs_exist_ok=True, copy_function=shutil.copy)
    if folder == "java":
        install.jdk()
        install.need("mvn", "maven")
        install.jars("MQTT clients", directory)
        steps = [["javac", "-proc:none", "-cp", "lib/*", "Paho.java", "Hive.java"]]
    elif folder in ("go", "load"):
        steps = [[install.go(), "vet", "."], [install.go(), "build", "-buildvcs=false", "-o", "app", "."]]
    else:
        install.need("npm", "npm")
        steps = [["npm", "install", "--no-package-lock", "--no-audit", "--no-fund", "--ignore-scripts"], ["npm", "run", "build"]]
    for step in steps:
        install.run(f"the MQTT client for {folder}", step, cwd=directory, env=dict(os.environ, GOTOOLCHAIN="local"))


def command(client: str) -> list[str]:
    """What starts an application. It is built if it is missing."""
    if client == "python":
        return [str(PYTHON.ready() / "bin" / "python"), str(HERE / "python_app.py")]
    source = "java" if client == "hivemq" else client
    folder = Tool(f"mqtt-{source}", sorted((HERE / source).glob("*.*")), lambda it: build(source, it)).ready()
    if source == "java":
        return ["java", *install.JVM_OPTIONS, "-cp", f"{folder}:{folder}/lib/*", "Hive" if client == "hivemq" else "Paho"]
    return ["node", f"{folder}/app.js"] if client == "node" else [f"{folder}/app"]


class App:
    """A running application."""

    def __init__(self, work: Path, cleanup: ExitStack, client: str, arguments: tuple[str, int, str]) -> None:
        self.output, self.commands = work / f"{arguments[2]}.out", 0
        with self.output.open("wb") as out, self.output.with_suffix(".log").open("wb") as log:
            self.process = subprocess.Popen([*command(client), *map(str, arguments)], stdin=subprocess.PIPE, stdout=out, stderr=log,
                                            cwd=work, bufsize=0)
        cleanup.callback(self.kill)
        until(f"{arguments[2]} to connect", lambda: self.lines("ready"))

    def lines(self, word: str) -> list[str]:
        """The complete lines that begin with a word."""
        expect(f"the exit code of {self.output.stem}", self.process.poll(), None)
        return [line for line in self.output.read_text().split("\n")[:-1] if line.startswith(word)]

    def do(self, *commands: str) -> None:
        """Runs commands to their end."""
        assert self.process.stdin
        self.process.stdin.write("".join(f"{it}\n" for it in commands).encode())
        self.commands += len(commands)
        until(f"the end of {commands[-1]}", lambda: len(self.lines("done")) == self.commands)

    def got(self, *expected: str) -> None:
        """Waits for exactly these messages."""
        until(f"{len(expected)} messages", lambda: len(self.lines("got")) >= len(expected))
        expect("messages", sorted(self.lines("got")), sorted(f"got {it}" for it in expected))

    def kill(self) -> None:
        """Ends it, if it still runs."""
        self.process.kill()
        self.process.wait()


def exchange(work: Path, cleanup: ExitStack, ports: list[int], client: str, transport: str) -> None:
    """Each QoS, a wildcard, a retained message, a shared subscription, and a session that a new process goes on with."""
    for version in CLIENTS[client][0]:
        name = f"{client}-{transport}-{version}"
        urls = [f"{transport}://127.0.0.1:{port}{'/mqtt' if transport == 'ws' else ''}" for port in (ports[0], ports[-1])]
        writer, reader = (App(work, cleanup, client, (url, version, f"{name}-{role}")) for url, role in zip(urls, "wr", strict=True))
        writer.do(f"pub {name}/kept 1 1 old")
        reader.do(f"sub {name}/+ 2", f"sub $share/g/{name}/a/job 1")
        writer.do(*(f"pub {name}/q {qos} 0 m{qos}" for qos in range(3)), f"pub {name}/a/job 1 0 job")
        reader.got(f"{name}/kept old 1 1", *(f"{name}/q m{qos} {qos} 0" for qos in range(3)), f"{name}/a/job job 1 0")
        # Its acknowledgements are ahead of this.
        reader.do(f"pub {name}/a/b 2 0 last")
        reader.kill()
        writer.do(f"pub {name}/q 1 0 waited")
        again = App(work, cleanup, client, (urls[0], version, f"{name}-r"))
        again.got(f"{name}/q waited 1 0")
        again.kill()
        writer.kill()


def failover(lab: Lab, client: str) -> None:
    """Each node is killed in turn. The client comes back by itself, and gets each message with QoS 2 once."""
    lab.start()
    port = brokers.free_port()
    balancer = subprocess.Popen([sys.executable, HERE.parent / "rocketmq" / "balancer.py", str(port), *map(str, lab.ports)])
    lab.cleanup.callback(balancer.kill)
    until("the load balancer", lambda: brokers.listening(port))
    app, sent = App(lab.work, lab.cleanup, client, (f"tcp://127.0.0.1:{port}", CLIENTS[client][0][-1], client)), []
    app.do("sub in/# 2")
    for node in lab.nodes:
        sent += [f"in/own {node.port}-{it}" for it in range(5)]
        app.do(*(f"pub {it.replace(' ', ' 2 0 ')}" for it in sent[-5:]))
        app.got(*(f"{it} 2 0" for it in sent))
        # This waits for the last PUBCOMP. Some clients show a message again whose PUBREC was lost.
        app.do("pub out 2 0 x")
        node.kill()
        node.start()
        sent.append(f"in/other {node.port}")
        until("the cluster", lambda: lab.run("mqtt", "status").returncode == 0)
        lab.walser("mqtt", "publish", *sent[-1].split(), "--qos=2")
        app.got(*(f"{it} 2 0" for it in sent))
        lab.brokers.settle()


def tools(ports: list[int]) -> None:
    """mosquitto_pub and mosquitto_sub in all three versions."""
    def run(program: str, port: int, *arguments: str) -> Callable[[], str]:
        line = [str(mosquitto() / "bin" / program), "-h", "127.0.0.1", "-p", str(port), *arguments]
        return lambda: subprocess.run(line, capture_output=True, text=True, check=False, timeout=40).stdout

    for version in ("31", "311", "5"):
        session = ("-V", version, "-c", "-i", f"tools-{version}", "-q", "2", "-t", f"tools/{version}/#")
        run("mosquitto_sub", ports[0], *session, "-E")()
        for qos in "12":
            run("mosquitto_pub", ports[-1], "-V", version, "-t", f"tools/{version}/t", "-m", f"m{qos}", "-q", qos)()
        expect("messages", run("mosquitto_sub", ports[-1], *session, "-C", "2")().split(), ["m1", "m2"])
