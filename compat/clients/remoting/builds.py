"""Fetches the clients, and builds the program that drives each of them."""

import os
import shutil
from functools import cache
from pathlib import Path
from typing import NamedTuple

from harness import install
from harness.cache import Tool
from harness.suite import pinned

HERE = Path(__file__).resolve().parent
JAVA = HERE / "java"
SHARED = [JAVA / f"{name}.java" for name in ("Bridge", "Tuning", "Poller")]
PLAIN = [JAVA / "pom.xml", JAVA / "Plain.java", *SHARED]
# For JVMs whose speed does not count. They start faster without verifying their classes.
SHORT_LIVED = [*install.JVM_OPTIONS, "-Xmx512m", "-XX:+UnlockDiagnosticVMOptions", "-XX:-BytecodeVerificationRemote"]
# The client has no setters for these.
PROPERTIES = ["-Drocketmq.client.rebalance.waitInterval=2000", "-Drocketmq.client.rebalance.lockInterval=2000",
              "-Drocketmq.client.unlockDelayTimeMills=1000"]


class Client(NamedTuple):
    """A client in the matrix. `main` is the class that starts a Java program."""

    name: str
    version: str
    sources: list[Path]
    main: str = ""


CLIENTS = {
    "java5": Client("Java", "5.5.1", [*PLAIN, *sorted(JAVA.glob("v5/*"))], "Plain"),
    "java4": Client("Java", "4.9.8", [*PLAIN, JAVA / "v4/Release.java"], "Plain"),
    "spring": Client("Spring", "2.3.6", [*sorted(HERE.glob("spring/*")), *SHARED, JAVA / "v5/Release.java"], "Spring"),
    "go": Client("Go", pinned(HERE / "go/go.mod", "rocketmq-client-go/v2"), sorted(HERE.glob("go/*"))),
}


@cache
def jars(key: str) -> Path:
    """The folder with the libraries of a Java client."""
    client = CLIENTS[key]
    pom = next(it for it in client.sources if it.name == "pom.xml")

    def fetch(directory: Path) -> None:
        install.need("mvn", "maven")
        shutil.copy(pom, directory)
        install.jars(f"RocketMQ's client {client.version}", directory, f"-Dclient.version={client.version}")

    return Path(Tool(f"remoting-{key}-jars", [client.version, pom], fetch).ready()) / "lib"


@cache
def built(key: str) -> Path:
    """The folder with the program of a client."""
    client = CLIENTS[key]

    def build(directory: Path) -> None:
        for source in client.sources:
            shutil.copy(source, directory)
        if client.main:
            install.jdk()
            step = ["javac", *(f"-J{it}" for it in SHORT_LIVED), "-proc:none", "-cp", f"{jars(key)}/*",
                    *(it.name for it in client.sources if it.suffix == ".java")]
        else:
            step = [install.go(), "build", "-buildvcs=false", "-o", "program", "."]
        install.run(f"the program for {key}", step, cwd=directory, env=dict(os.environ, GOTOOLCHAIN="local"))

    return Path(Tool(f"remoting-{key}", [client.version, *client.sources], build).ready())


def java(key: str, home: Path, main: str, *options: str) -> list[str]:
    """The command for a Java program, which keeps its logs and offsets in `home`."""
    folder = built(key)
    (home / "conf").mkdir(parents=True, exist_ok=True)
    # mqadmin 4.9 does not start without this file.
    (home / "conf" / "logback_tools.xml").write_text("<configuration/>")
    return ["java", *options, f"-Duser.home={home}", f"-Drocketmq.home.dir={home}", "-cp", f"{folder}:{jars(key)}/*", main]


def command(key: str, home: Path) -> list[str]:
    """What starts the program of a client."""
    main = CLIENTS[key].main
    return java(key, home, main, *SHORT_LIVED, *PROPERTIES) if main else [str(built(key) / "program")]
