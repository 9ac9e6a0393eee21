"""Brokers on free ports, and requests to them."""

import itertools
import json
import re
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

from harness import brokers, environments

if TYPE_CHECKING:
    import requests

CLIENTS = environments.of("clients/http_api", "http")
# Only a broken broker takes this long, even on a loaded machine.
PATIENCE = 120

# Name, id and data.
Event = tuple[str, str, Any]


def eventually[T](attempt: Callable[[], T]) -> T:
    """Repeats an attempt until its result is true."""
    deadline = time.monotonic() + PATIENCE
    while not (result := attempt()):
        assert time.monotonic() < deadline, f"still {result!r}"
        time.sleep(0.1)
    return result


class Api:
    """One user of one node."""

    def __init__(self, url: str, auth: tuple[str, str] | None = None, verify: str | bool = True) -> None:
        # pytest imports this module before the package is installed.
        import requests

        self.url = url
        self.session = requests.Session()
        self.session.auth, self.session.verify, self.session.trust_env = auth, verify, False

    def send(self, line: str, **options: Any) -> requests.Response:
        """Sends `METHOD PATH`. A path without a leading slash is part of the API."""
        method, path = line.split(" ", 1)
        url = self.url + (path[1:] if path.startswith("/") else f"api/v1/{path}")
        return self.session.request(method, url, timeout=PATIENCE, **options)

    def __call__(self, line: str, body: Any = None, status: int | None = None, **params: Any) -> Any:
        """Returns the JSON of a request that must succeed, or have this status."""
        response = self.send(line, json=body, params=params)
        assert response.status_code in ([status] if status else [200, 201, 204]), f"{line}: {response.text}"
        return response.json() if response.content else None

    def create(self, topic: str, partitions: int = 1, settings: dict[str, str] | None = None) -> None:
        """Creates a topic."""
        self("POST topics", {"name": topic, "partitions": partitions, "settings": settings or {}})

    def produce(self, topic: str, records: list[dict[str, Any]]) -> Any:
        """Appends records."""
        return self(f"POST topics/{topic}/records", {"records": records})["records"]

    def search(self, topic: str, **params: Any) -> list[Any]:
        """The values on all pages of a search."""
        values = []
        while True:
            page = self(f"GET topics/{topic}/records", **params)
            values += [record["value"] for record in page["records"]]
            if page["cursor"] is None:
                return values
            params["cursor"] = page["cursor"]

    def follow(self, path: str, last_id: str | None = None) -> Iterator[Event]:
        """Opens a stream of events, and waits until it is ready."""
        stream = events(self.send(f"GET topics/{path}", stream=True, headers={"Last-Event-ID": last_id}))
        assert next(stream)[0] == "ready"
        return stream


def events(response: requests.Response) -> Iterator[Event]:
    """The events of a response, without the idle ones."""
    assert response.ok, response.text
    deadline = time.monotonic() + PATIENCE
    fields: dict[str, str] = {}
    with response:
        for line in response.iter_lines(chunk_size=1 << 20):
            assert time.monotonic() < deadline
            if line:
                name, value = line.decode().split(": ", 1)
                fields[name] = value
            elif fields:
                if fields.get("event") != "idle":
                    yield fields.get("event", "record"), fields.get("id", ""), json.loads(fields["data"])
                fields = {}


class ApiNode(Api, brokers.Broker):
    """A running broker that has chosen its own ports, and a user of its API. An option is a flag or a setting."""

    def __init__(self, work: Path, *options: str, default_port: bool = False) -> None:
        brokers.Broker.__init__(self, work, {})
        self.options = ["group.initial.rebalance.delay.ms=0", "offsets.topic.num.partitions=3",
                        *([] if default_port else ["http.listeners=127.0.0.1:0"]), *options]

        greeting = self._start_and_read_greeting()
        self.port = int(re.findall(r"listening +[\d.]+:(\d+)", greeting)[0])
        Api.__init__(self, re.findall(r"console +(\S+)", greeting)[0])

    def command(self) -> list[str]:
        arguments = [it if it.startswith("--") else f"--set={it}" for it in self.options]
        return [str(self.binary), "start", "--port=0", f"--data-dir={self.data}", *arguments]

    def _start_and_read_greeting(self) -> str:
        """Keeps the greeting out of the log, which a test may parse as JSON."""
        with self.log.open("w") as log:
            self.process = subprocess.Popen(self.command(), stdout=subprocess.PIPE, stderr=log, text=True)
        assert self.process.stdout

        greeting = ""
        while "\nnext " not in greeting:
            line = self.process.stdout.readline()
            assert line, self.log.read_text()
            greeting += line
        return greeting

    def cpu_seconds(self) -> float:
        """The CPU time of all its threads, also of those that have ended. This is what clock_getcpuclockid returns."""
        assert self.process
        return time.clock_gettime(~self.process.pid << 3 | 2)


Start = Callable[..., ApiNode]


@contextmanager
def starting(work: Path) -> Iterator[Start]:
    """Starts brokers, and kills them at the end. None of them may have panicked."""
    nodes: list[ApiNode] = []
    numbers = itertools.count(1)

    def start(*options: str, default_port: bool = False) -> ApiNode:
        nodes.append(ApiNode(work / f"node-{next(numbers)}", *options, default_port=default_port))
        return nodes[-1]

    shutil.rmtree(work, ignore_errors=True)
    try:
        yield start
    finally:
        for node in nodes:
            node.kill()
            shutil.rmtree(node.data)
    assert not [node.log for node in nodes if "panicked" in node.log.read_text()]


def three(start: Start, *options: str) -> list[ApiNode]:
    """A cluster in which all nodes vote."""
    first = start(*options)
    nodes = [first, *(start(f"--join={first.bootstrap}", *options) for _ in range(2))]
    eventually(lambda: all([it["alive"] and it["role"] != "observer" for it in node("GET nodes")["items"]] == [True] * 3
                           for node in nodes))
    return nodes
