"""One request to a node's HTTP port."""

import http.client
import json
from typing import Any, NamedTuple

from faults.contract import logins

PORT = 9644


class Answer(NamedTuple):
    """`body` is parsed if it is JSON."""

    status: int
    body: Any

    def sure(self) -> Any:
        """The body of a success; raises OSError."""
        if self.status >= 300:
            raise OSError(f"status {self.status}: {self.body}")
        return self.body


def ask(host: str, request: str, body: Any = None, headers: dict[str, str] | None = None, seconds: float = 20) -> Answer:
    """`request` is a method and a path, which is below /api/v1 unless it begins with a slash. Raises OSError."""
    method, path = request.split()
    connection = http.client.HTTPConnection(host, None if ":" in host else PORT, timeout=seconds)
    try:
        connection.request(method, path if path.startswith("/") else f"/api/v1/{path}", None if body is None else json.dumps(body),
                           {"content-type": "application/json"} | logins.basic() | (headers or {}))
        answer = connection.getresponse()
        text = answer.read().decode()
    except http.client.HTTPException as error:
        raise ConnectionError(f"{request}: {error!r}") from error
    finally:
        connection.close()
    return Answer(answer.status, json.loads(text) if text.startswith(("{", "[")) else text)
