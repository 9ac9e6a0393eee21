"""Nodes with a login, the `walser` command against them, and certificates as OpenSSL makes them."""

import json
import os
import shutil
import subprocess
from pathlib import Path
from typing import Any

from harness import brokers
from tools.admin.tools import STEP_SECONDS_MAX, Fault, until


def same(what: str, found: object, wanted: object) -> None:
    """Fails unless both are equal."""
    if found != wanted:
        raise Fault(f"{what}: {found!r}, not {wanted!r}")


class Shell:
    """One directory, in which all commands run, and the nodes in it."""

    def __init__(self, work: Path) -> None:
        shutil.rmtree(work, ignore_errors=True)
        work.mkdir(parents=True)
        self.work = work
        self.ports = {name: brokers.free_port() for name in "abcd"}
        self.nodes: dict[str, subprocess.Popen[bytes]] = {}
        self.address = f"127.0.0.1:{self.ports['a']}"
        # Variables for all commands. They say how `walser` logs in.
        self.login: dict[str, str] = {"WALSER_BOOTSTRAP_SERVER": self.address}

    def run(self, *words: str, given: str = "", code: int = 0, **variables: str) -> str:
        """What a command prints. It must end with `code`; after a failure, its errors are part of the result."""
        done = subprocess.run(words, cwd=self.work, env=os.environ | self.login | variables, input=given, text=True,
                              capture_output=True, timeout=STEP_SECONDS_MAX, check=False)
        if done.returncode != code:
            raise Fault(f"... {' '.join(words[-6:])[-200:]} ended with {done.returncode}:\n{done.stdout}{done.stderr}")
        return done.stdout + (done.stderr if code else "")

    def walser(self, line: str, given: str = "", code: int = 0, **variables: str) -> str:
        """Runs `walser` with the words of a line."""
        return self.run(str(brokers.Broker.binary), *line.split(), given=given, code=code, **variables)

    def json(self, line: str) -> Any:
        """The same, with its output as JSON."""
        return json.loads(self.walser(f"{line} -o json"))

    def spawn(self, name: str, line: str) -> None:
        """Starts a node without waiting for it."""
        words = [str(brokers.Broker.binary), "start", "--data-dir", name, "--port", str(self.ports[name]), *line.split()]
        with open(self.work / f"{name}.log", "wb") as log:
            self.nodes[name] = subprocess.Popen(words, cwd=self.work, env=os.environ | self.login,
                                                stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def said(self, name: str, text: str = "\nnext ") -> str:
        """All that a node has printed, once that has the text."""
        log = self.work / f"{name}.log"
        until(f"node {name} says '{text}'", lambda: text in log.read_text() or self.nodes[name].poll() is not None)
        if text not in log.read_text():
            raise Fault(f"node {name} ended:\n{log.read_text()}")
        return log.read_text()

    def start(self, name: str, line: str) -> str:
        """Starts a node; returns what it printed."""
        self.spawn(name, line)
        return self.said(name)

    def kill(self, *names: str) -> None:
        """Sends SIGKILL to these nodes, or to all."""
        for name in names or list(self.nodes):
            node = self.nodes.pop(name)
            node.kill()
            node.wait()

    def settle(self) -> None:
        """Waits until three nodes vote and all replicas are in sync."""
        def is_whole() -> bool:
            status = self.json("cluster status")
            return len(status["voters"]) == 3 and not status["under_replicated_partitions"]

        until("the cluster is whole", is_whole)

    def write(self, name: str, settings: dict[str, str]) -> str:
        """Writes a properties file; returns its name."""
        (self.work / name).write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        return name

    def certify(self, name: str, subject: str, days: int = 100, hosts: str = "IP:127.0.0.1,DNS:localhost",
                usage: str = "serverAuth,clientAuth") -> None:
        """Makes NAME.key, NAME.crt and NAME.p12, whose password is `changeit`. The name `ca` makes the authority."""
        signed = "" if name == "ca" else ("-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:false "
                                          f"-addext subjectAltName=critical,{hosts} -addext extendedKeyUsage={usage}")
        request = f"openssl req -x509 -newkey rsa:2048 -nodes -keyout {name}.key -out {name}.crt -days {days} {signed}"
        self.run(*request.split(), "-subj", subject)
        self.run(*f"openssl pkcs12 -export -inkey {name}.key -in {name}.crt -out {name}.p12 -passout pass:changeit".split())
