"""Builds and runs the share consumers: Worker.java and go/main.go.

A worker reads the topic that has its group's name, until it gets a line on its input. The first word of a value says
what it does: it rejects `bad`, always releases `poison`, releases `flaky` once, renews `slow` once, and accepts the
rest. It prints `got VALUE DELIVERY_COUNT TIME_MS` for each delivery, and `confirmed VALUE...` when the broker has
confirmed that records are accepted or rejected.
"""

import os
import shutil
import subprocess
from pathlib import Path

from harness import install
from harness.cache import Tool

HERE = Path(__file__).resolve().parent
# The pins of the compatibility matrix.
GO_SOURCES = [HERE / "go" / "main.go", *sorted((install.CLIENTS / "franz_go").glob("go.*"))]
STOP_SECONDS_MAX = 120


def build(directory: Path) -> None:
    """Compiles both workers."""
    install.jdk()
    install.run("the Java worker",
                ["javac", "-proc:none", "-d", str(directory), "-cp", install.classpath(), str(HERE / "Worker.java")])
    shutil.copytree(install.CLIENTS / "go_bridge", directory / "go_bridge")
    (directory / "go").mkdir()
    for source in GO_SOURCES:
        shutil.copy(source, directory / "go")
    install.run("the franz-go worker", [install.go(), "build", "-buildvcs=false", "-o", "worker", "."],
                cwd=directory / "go", env=dict(os.environ, GOTOOLCHAIN="local", GOFLAGS=""))


TOOL = Tool("queues", [HERE / "Worker.java", install.KAFKA_POM, *GO_SOURCES], build)


class Worker:
    """One process. `client` is java or franz-go, and `mode` is Kafka's share.acquire.mode."""

    def __init__(self, work: Path, bootstrap: str, group: str, client: str, mode: str) -> None:
        self.name = f"{group}-{client}-{mode}"
        self.output = work / f"{self.name}.out"
        java = ["java", *install.JVM_OPTIONS, f"-Dlog4j2.configurationFile={install.LOG4J}",
                "-cp", f"{install.classpath()}:{TOOL.directory}", "Worker"]
        command = java if client == "java" else [str(TOOL.directory / "go" / "worker")]
        with self.output.open("wb") as out, self.output.with_suffix(".log").open("wb") as log:
            self.process = subprocess.Popen([*command, bootstrap, group, mode],
                                            stdin=subprocess.PIPE, stdout=out, stderr=log)

    def lines(self, kind: str) -> list[list[str]]:
        """The further words of the complete lines that begin with this word."""
        if self.process.poll():
            raise RuntimeError(f"{self.name} ended with code {self.process.returncode}")
        return [line.split()[1:] for line in self.output.read_text().split("\n")[:-1] if line.startswith(kind)]

    def stop(self) -> None:
        """Lets it leave its group."""
        self.process.communicate(b"\n", timeout=STOP_SECONDS_MAX)

    def kill(self) -> None:
        """Ends it, if it still runs."""
        self.process.kill()
        self.process.wait()
