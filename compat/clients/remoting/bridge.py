"""Drives the program of one client. The scenarios are written once, and the programs only translate them into calls.

Both sides write lines of JSON, and many calls are under way at once:

| to the program | from it |
|---|---|
| `call`, `verb` (`start`, `stop`, `send`, `recall`, `mqadmin`) and its fields | `call` and `result` or `error` |
| `answer`, `text` | `question`, `name`, `step` (`consume`, `execute`, `check`), `message` |

A listener of a client asks a question and waits for the answer. So a scenario sees every delivery, and can hold it up.
"""

import itertools
import json
import os
import subprocess
import threading
import time
from base64 import b64decode, b64encode
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from clients.remoting import builds

PATIENCE_SECONDS = float(os.environ.get("PATIENCE_SECONDS", "70"))


class Refused(RuntimeError):
    """The client has raised an error."""


def now_ms() -> int:
    """The time since 1970."""
    return time.time_ns() // 10**6


@dataclass
class Settings:
    """A producer or a consumer."""

    name: str
    # producer, transactional; push, ordered, replier; pull, and seek, which assigns all queues from `start_ms`.
    kind: str
    servers: str
    group: str
    topic: str
    user: str = ""
    secret: str = ""
    tls: bool = False
    codec: str = ""
    tags: str = "*"
    sql: str = ""
    broadcast: bool = False
    # first, last or time.
    start: str = "first"
    start_ms: int = 0
    retries: int = 16
    # The delay level of a failed message. With 0 the broker chooses.
    retry_level: int = 0


@dataclass
class Draft:
    """A message to send. Bytes that are not UTF-8 are surrogates in the body."""

    body: str
    topic: str = ""
    tag: str = ""
    keys: list[str] = field(default_factory=list)
    properties: dict[str, str] = field(default_factory=dict)
    level: int = 0
    due_ms: int = 0

    def encoded(self, topic: str) -> dict[str, Any]:
        """Its fields for the program. `topic` is the default."""
        return asdict(self) | {"topic": self.topic or topic, "body": b64encode(self.body.encode(errors="surrogateescape")).decode()}


@dataclass
class Receipt:
    """The result of a send."""

    id: str = ""
    offset_id: str = ""
    queue: int = 0
    offset: int = 0
    handle: str = ""
    reply: str = ""


@dataclass
class Delivery:
    """A message as a listener gets it."""

    body: str
    id: str = ""
    topic: str = ""
    queue: int = 0
    offset: int = 0
    retries: int = 0
    properties: dict[str, str] = field(default_factory=dict)
    at_ms: int = field(default_factory=now_ms)


# Takes the step and the message. Consumers answer `done`, `again` or a reply, and transactions `commit`, `rollback` or `unknown`.
Listener = Callable[[str, Delivery], str]


class Bridge:
    """A running program. Its logs and offset files are in `home`."""

    def __init__(self, client: str, home: Path) -> None:
        self.client, self.home = client, home
        self.listeners: dict[str, Listener] = {}
        self.is_dead = False
        self._calls: dict[int, Future[Any]] = {}
        self._numbers, self._writing = itertools.count(1), threading.Lock()
        home.mkdir(parents=True, exist_ok=True)
        environment = os.environ | {"HOME": str(home), "ROCKETMQ_GO_LOG_LEVEL": "warn"}
        with (home / "program.log").open("ab") as log:
            self._process = subprocess.Popen(builds.command(client, home), stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                                             stderr=log, cwd=home, env=environment)
        threading.Thread(target=self._read, daemon=True).start()

    def call(self, verb: str, **fields: Any) -> Any:
        """Returns the result, or raises `Refused`."""
        number = next(self._numbers)
        result = self._calls[number] = Future()
        self._write({"call": number, "verb": verb, **fields})
        if self.is_dead:
            raise Refused(f"the program has ended; see {self.home}")
        try:
            return result.result(PATIENCE_SECONDS)
        except TimeoutError:
            raise RuntimeError(f"the client does not return from `{verb}`") from None

    def kill(self) -> None:
        """Sends SIGKILL."""
        self.is_dead = True
        self._process.kill()
        self._process.wait()

    def _write(self, line: dict[str, Any]) -> None:
        assert self._process.stdin
        with self._writing, suppress(BrokenPipeError):
            self._process.stdin.write(json.dumps(line).encode() + b"\n")
            self._process.stdin.flush()

    def _read(self) -> None:
        for text in self._process.stdout or ():
            if not text.endswith(b"\n"):
                break
            line = json.loads(text)
            if "question" in line:
                threading.Thread(target=self._answer, args=(line,), daemon=True).start()
            elif "error" in line:
                self._calls.pop(line["call"]).set_exception(Refused(" ".join(line["error"].split())[:600]))
            else:
                self._calls.pop(line["call"]).set_result(line["result"])
        self.is_dead = True
        for waiting in list(self._calls.values()):
            waiting.set_exception(Refused(f"the program has ended; see {self.home}"))

    def _answer(self, line: dict[str, Any]) -> None:
        body = b64decode(line["message"]["body"] or "").decode(errors="surrogateescape")
        text = self.listeners[line["name"]](line["step"], Delivery(**line["message"] | {"body": body}))
        self._write({"answer": line["question"], "text": text})
