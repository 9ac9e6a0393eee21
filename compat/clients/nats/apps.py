"""The scenarios that each real client takes. Builds the programs in Go, TypeScript and Rust, and runs them.

A program gets a scenario, a token for its subjects, and the URLs of three nodes. It exits with 0, or prints what broke.
"""

import os
import shutil
import subprocess
from collections.abc import Awaitable
from functools import cache, partial
from pathlib import Path

from clients.nats import python_app, tool
from clients.nats.scene import Scene
from harness import install
from harness.cache import CACHE, Tool
from harness.lab import PATIENCE_SECONDS
from harness.suite import node_program

HERE = Path(__file__).resolve().parent


def build(source: Path, directory: Path) -> None:
    """Fetches a client, and compiles its program to `app`."""
    suite, language = source.parts[-2:]
    shutil.copytree(source, directory, dirs_exist_ok=True, copy_function=shutil.copy)
    if language == "go":
        steps = [[install.go(), "vet", "."], [install.go(), "build", "-buildvcs=false", "-o", "app", "."]]
    else:
        target = CACHE / f"{suite}-rust-target"
        steps = [["nice", "cargo", "build", "--locked", "--quiet", f"--target-dir={target}"], ["cp", f"{target}/debug/app", "app"]]
    for step in steps:
        install.run(
            f"the NATS client for {language}", step, directory, os.environ | {"GOTOOLCHAIN": "local"}, install.RUST_SECONDS_MAX
        )


@cache
def command(client: str, suite: Path = HERE) -> list[str]:
    """Installs a client, and returns what starts its program. `suite` is the folder with the programs."""
    if client in ("node", "websocket"):
        return node_program(suite / "node")
    if client in ("go", "rust"):
        source = suite / client
        return [str(Tool(f"{suite.name}-{client}", sorted(source.glob("*.*")), partial(build, source)).ready() / "app")]
    return [str(tool.program())] if client == "tool" else []


def execute(words: list[str]) -> None:
    """Runs a program to its end, and raises what it has printed if it fails."""
    done = subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=3 * PATIENCE_SECONDS,
                          check=False)
    if done.returncode:
        raise RuntimeError(f"exit code {done.returncode}: {' '.join(done.stderr.split()):.400}")


def run(client: str, name: str, scene: Scene) -> Awaitable[None] | None:
    """Runs one scenario of a client."""
    if name == "counter":
        scene.declare("--keyed --durable")
    if client in ("python", "tool"):
        return (python_app.SCENARIOS if client == "python" else tool.SCENARIOS)[name](scene)
    scheme, protocol = ("ws", "nats.websocket") if client == "websocket" else ("nats", "nats")
    urls = [f"{scheme}://127.0.0.1:{scene.port(protocol)}" for _ in range(3)]
    execute([*command(client), name, scene.name, *urls])
    return None
