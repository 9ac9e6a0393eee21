"""The node under test: its ports, its HTTP API and command line, and what it has used."""

import http.client
import json
import resource
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote

from faults.contract import logins
from harness import brokers
from harness.lab import Lab

PROTOCOLS = ("mqtt", "amqp", "stomp", "nats", "rocketmq", "rocketmq.remoting")
PATIENCE_SECONDS = 120
# Requests that are sent at once share the syncs of the disk.
PARALLEL_REQUESTS = 16
# The largest page that all lists allow.
PAGE_MAX = 500
# A node without logins ignores the user.
HEADERS = {"content-type": "application/json"} | logins.basic()


class Request(NamedTuple):
    """`line` is a method and a path below /api/v1, unless the path begins with a slash."""

    line: str
    body: Any = None


def cpu_seconds(pid: int) -> float:
    """The CPU time of a process. Its clock counts nanoseconds, whereas /proc counts hundredths of a second."""
    # This is what `clock_getcpuclockid` returns on Linux.
    return time.clock_gettime(~pid << 3 | 2)


def raise_file_limit() -> None:
    """Lets this process and its servers open as many sockets as the system allows."""
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)


def clean_up_on_sigterm() -> None:
    """Ends the program by an exception. The servers have process groups of their own, and would otherwise go on."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))


class Node:
    """One new node that serves all protocols, with default settings but for those that `settings_of` gives for its address.

    `cleanup` ends it and its clients.
    """

    def __init__(self, work: Path, cleanup: ExitStack, settings_of: Callable[[str], dict[str, str]]) -> None:
        cleanup.callback(shutil.rmtree, work, ignore_errors=True)
        self.work, self.cleanup = work, cleanup
        self.lab = Lab(work, 1, cleanup, PROTOCOLS)
        # The harness checks retention twice a second, which would count as the cost of every operation.
        del self.lab.brokers.settings["log.retention.check.interval.ms"]
        self.lab.start(settings_of(self.lab.brokers.bootstrap))
        self.pid: int = self.lab.brokers.process.pid
        self.ports: dict[str, int] = {name: ports[0] for name, ports in self.lab.ports.items()} | {"kafka": self.lab.brokers.port}
        self.ports["remoting"] = self.ports["rocketmq.remoting"]
        # The node that it mirrors, if any.
        self.source: Node | None = None
        self._http = self._new_http()
        self._names = 0
        cleanup.callback(self._http.close)

    def new_name(self) -> str:
        """A name that nothing on this node has."""
        self._names += 1
        return f"new-{self._names}"

    def cpu_seconds(self) -> float:
        """The CPU time of the node and of the commands that have ended, because a command does a part of its listing."""
        commands = resource.getrusage(resource.RUSAGE_CHILDREN)
        return cpu_seconds(self.pid) + commands.ru_utime + commands.ru_stime

    def connect(self, protocol: str) -> socket.socket:
        """A connection that the caller closes."""
        connection = socket.create_connection(("127.0.0.1", self.ports[protocol]), PATIENCE_SECONDS)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return connection

    def hold(self, protocol: str) -> socket.socket:
        """A connection that stays open as long as the node runs."""
        return self.cleanup.enter_context(self.connect(protocol))

    def command(self, line: str) -> None:
        """Runs a command of the command line, which has to succeed."""
        words = [str(brokers.Broker.binary), *line.split(), f"--bootstrap-server={self.lab.brokers.bootstrap}"]
        done = subprocess.run(words, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True,
                              timeout=PATIENCE_SECONDS, check=False)
        if done.returncode:
            raise RuntimeError(f"walser {line}: {done.stderr}")

    def web(self, line: str, body: Any = None) -> bytes:
        """The body of the response to a request, which has to succeed."""
        try:
            return _send(self._http, Request(line, body))
        except ConnectionError:
            # The node closes an idle connection.
            self._http.close()
            return _send(self._http, Request(line, body))

    def web_all(self, requests: Iterable[Request]) -> None:
        """Sends many requests, on several connections."""
        def send_part(part: list[Request]) -> None:
            connection = self._new_http()
            for request in part:
                _send(connection, request)
            connection.close()

        listed = list(requests)
        with ThreadPoolExecutor(PARALLEL_REQUESTS) as pool:
            list(pool.map(send_part, (listed[first::PARALLEL_REQUESTS] for first in range(PARALLEL_REQUESTS))))

    def read_all_pages(self, path: str) -> int:
        """Follows a list to its end, by offset or by cursor. Returns the number of its entries."""
        count, position = 0, ""
        while True:
            page = json.loads(self.web(f"GET {path}{'&' if '?' in path else '?'}limit={PAGE_MAX}{position}"))
            count += len(page["items"])
            if cursor := page.get("cursor") or page.get("next"):
                position = f"&cursor={quote(cursor, safe='')}"
            elif page["items"] and count < page.get("total", 0):
                position = f"&offset={count}"
            else:
                return count

    def _new_http(self) -> http.client.HTTPConnection:
        return http.client.HTTPConnection("127.0.0.1", self.ports["http"], timeout=PATIENCE_SECONDS)


def _send(connection: http.client.HTTPConnection, request: Request) -> bytes:
    method, path = request.line.split()
    body = None if request.body is None else json.dumps(request.body).encode()
    connection.request(method, path if path.startswith("/") else f"/api/v1/{path}", body, HEADERS)
    response = connection.getresponse()
    text = response.read()
    if response.status >= 300 or response.status == 207:
        raise RuntimeError(f"{request.line}: status {response.status}: {text[:300]!r}")
    return text


def read_until(connection: socket.socket, marker: bytes, count: int = 1) -> None:
    """Reads until a marker has come so many times. Counting is much cheaper than parsing each frame."""
    tail = b""
    while count > 0:
        data = connection.recv(1 << 18)
        if not data:
            raise ConnectionError(f"the connection has ended before {count} more of {marker!r}, after {tail[-300:]!r}")
        tail = tail[len(tail) - len(marker) + 1:] + data if len(tail) >= len(marker) else tail + data
        count -= tail.count(marker)
