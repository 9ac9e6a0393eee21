"""Runs Kafka's tools, and waits for their effects."""

import subprocess
import time
from collections.abc import Callable

from harness import install

# For a JVM on a busy machine.
STEP_SECONDS_MAX = 240


class Fault(Exception):
    """Something is not as it should be."""


def command(tool: str, bootstrap: str, *arguments: str) -> list[str]:
    """The command that starts a class of `org.apache.kafka.tools`."""
    return [*install.java(f"org.apache.kafka.tools.{tool}"), "--bootstrap-server", bootstrap, *arguments]


def output(words: list[str]) -> str:
    """What a command prints; it must succeed."""
    done = subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=STEP_SECONDS_MAX,
                          check=False)
    if done.returncode != 0:
        raise Fault(f"... {' '.join(words[-4:])} failed:\n{done.stdout}{done.stderr}")
    return done.stdout


def expect(text: str, *parts: str) -> None:
    """Fails unless the text has all parts, however it spaces their words."""
    for part in parts:
        if part not in " ".join(text.split()):
            raise Fault(f"no '{part}' in:\n{text}")


def until(what: str, holds: Callable[[], bool]) -> None:
    """Waits for a condition."""
    ends = time.monotonic() + STEP_SECONDS_MAX
    while not holds():
        if time.monotonic() > ends:
            raise Fault(f"waited in vain until {what}")
        time.sleep(0.2)
