"""A client of `/api/v1/notify`. It uses the nodes in turn, and repeats a request that has no answer, as the guide says."""

import itertools
import json
import time
from base64 import b64encode
from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass, field, replace
from email.message import Message
from http.client import HTTPConnection, HTTPException
from typing import Any
from urllib.parse import quote

from harness.lab import PASSWORD, PATIENCE_SECONDS, expect

ROOT = "/api/v1/notify"
Json = dict[str, Any]
_turns = itertools.count()


def now_ms() -> int:
    """The time as the API counts it."""
    return time.time_ns() // 1_000_000


def sleep_until(time_ms: float) -> None:
    """Returns at once if that time has passed."""
    time.sleep(max(0, time_ms / 1000 - time.time()))


@dataclass(frozen=True)
class Answer:
    """A response. If `is_repeated`, an earlier try of the request may have been carried out."""

    status: int
    headers: Message
    text: str
    is_repeated: bool = False

    @property
    def json(self) -> Any:
        """The body, or None if it is empty."""
        return json.loads(self.text or "null")

    @property
    def outcome(self) -> str:
        """`ok` for a success. Otherwise the status and the code, such as `409 no_consent`."""
        if self.status < 300:
            return "ok"
        return f"{self.status} {self.json['error']['code']}" if self.text.startswith("{") else str(self.status)


@dataclass(frozen=True)
class Client:
    """A request is `METHOD PATH`. The path continues `base`, unless it begins with a slash: then it continues ROOT."""

    ports: Sequence[int]
    base: str = ""
    headers: dict[str, str] = field(default_factory=dict)
    patience_seconds: float = 2 * PATIENCE_SECONDS

    def at(self, node: int) -> Client:
        """The same client at one node only."""
        return replace(self, ports=[self.ports[node % len(self.ports)]])

    def each(self) -> list[Client]:
        """The same client at each node."""
        return [self.at(it) for it in range(len(self.ports))]

    def with_token(self, token: str) -> Client:
        """The same client with a bearer token."""
        return replace(self, headers={"Authorization": f"Bearer {token}"})

    def with_login(self, user: str, password: str = PASSWORD) -> Client:
        """The same client with a login."""
        return replace(self, headers={"Authorization": f"Basic {b64encode(f'{user}:{password}'.encode()).decode()}"})

    def once(self, line: str, body: object = None, headers: dict[str, str] | None = None) -> Answer:
        """One try at the next node. A body of bytes is sent as it is."""
        method, _, path = line.partition(" ")
        path = path if path.startswith("/") else f"{self.base}/{path}".rstrip("/")
        content = body if body is None or isinstance(body, bytes) else json.dumps(body, ensure_ascii=False).encode()
        headers = ({} if body is None else {"Content-Type": "application/json"}) | self.headers | (headers or {})
        with closing(HTTPConnection("127.0.0.1", self.ports[next(_turns) % len(self.ports)], self.patience_seconds)) as connection:
            connection.request(method, ROOT + path, content, headers)
            response = connection.getresponse()
            return Answer(response.status, response.headers, response.read().decode())

    def ask(self, line: str, body: object = None, key: str = "", headers: dict[str, str] | None = None) -> Answer:
        """Repeats a request with its key until the answer is not 503."""
        end, is_repeated = time.monotonic() + self.patience_seconds, False
        while True:
            try:
                answer = self.once(line, body, ({"Idempotency-Key": key} if key else {}) | (headers or {}))
                if answer.status != 503:
                    return replace(answer, is_repeated=is_repeated)
                problem = answer.text
            except (OSError, HTTPException) as error:
                problem = repr(error)
            if time.monotonic() > end:
                raise RuntimeError(f"{line} still gets {problem}")
            is_repeated = True
            time.sleep(0.05)

    def __call__(self, line: str, body: object = None, key: str = "") -> Any:
        """The body of an answer that has to be a success."""
        answer = self.ask(line, body, key)
        expect(f"the answer to {line}", "ok" if answer.status < 300 else f"{answer.status} {answer.text}", "ok")
        return answer.json

    def refuses(self, outcome: str, line: str, body: object = None, key: str = "") -> Json:
        """The error of a request that has to fail. `outcome` is a status, or a status and a code."""
        answer = self.ask(line, body, key)
        found = answer.outcome if " " in outcome else str(answer.status)
        if found != outcome:
            raise RuntimeError(f"{line} {body or ''!s:.150}: expected {outcome}, found {answer.status} {answer.text:.300}")
        error: Json = answer.json["error"]
        return error

    def pages(self, path: str) -> list[Json]:
        """The items of all pages of a list."""
        items, cursor = [], ""
        while True:
            page = self(f"GET {path}{cursor}")
            items += page["items"]
            if page["next"] is None:
                return items
            cursor = f"{'&' if '?' in path else '?'}cursor={quote(str(page['next']), safe='')}"
