"""SeaweedFS as the S3 server, and a proxy in front of it that fails in the ways of a real bucket."""

import http.client
import json
import shutil
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import NamedTuple

from harness import brokers
from harness.lab import from_conda, until

PIN = "seaweedfs=4.18"
BUCKET, KEY, SECRET = "history", "tests", "a-secret-for-tests"


class Store:
    """One server on loopback. Its filer reaches the objects without a signature."""

    def __init__(self, work: Path) -> None:
        work.mkdir(parents=True, exist_ok=True)
        identity = {"name": KEY, "credentials": [{"accessKey": KEY, "secretKey": SECRET}], "actions": ["Admin", "Read", "Write", "List"]}
        (work / "s3.json").write_text(json.dumps({"identities": [identity]}), encoding="utf-8")
        ports = {f"{part}.port{kind}": brokers.free_port() for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")}
        self.port, self._filer = ports["s3.port"], ports["filer.port"]
        command = [str(from_conda(PIN) / "bin" / "weed"), "server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1",
                   "-master.telemetry=false", "-s3", "-s3.port.iceberg=0", "-s3.config=s3.json", "-master.volumeSizeLimitMB=1024",
                   "-volume.max=100", *(f"-{name}={port}" for name, port in ports.items())]
        self._log = work / "log"
        with open(self._log, "wb") as log:
            self.process = subprocess.Popen(command, cwd=work, stdout=log, stderr=log)

    def wait(self) -> None:
        """Returns once it stores objects. A failure shows the end of the log, which is removed with the folder."""
        try:
            until("SeaweedFS", lambda: brokers.listening(self.port) and self.ask("PUT", "ready", b"ready")[0] < 300)
        except (RuntimeError, OSError) as error:
            error.add_note(self._log.read_text(errors="replace")[-4000:])
            raise

    def ask(self, method: str, name: str, body: bytes | None = None) -> tuple[int, bytes]:
        """The status and the body of the filer's answer."""
        with closing(http.client.HTTPConnection("127.0.0.1", self._filer)) as connection:
            connection.request(method, f"/buckets/{BUCKET}/{name}", body, {"Accept": "application/json"})
            answer = connection.getresponse()
            return answer.status, answer.read()

    def sizes(self, folder: str) -> dict[str, int]:
        """The objects below a folder, in order."""
        status, body = self.ask("GET", f"{folder}/?limit=100000")
        found: dict[str, int] = {}
        for entry in (json.loads(body)["Entries"] or []) if status == 200 else []:
            name = entry["FullPath"].removeprefix(f"/buckets/{BUCKET}/")
            found |= self.sizes(name) if entry["Mode"] >> 31 else {name: entry["FileSize"]}
        return found


@contextmanager
def running_store(work: Path) -> Iterator[Store]:
    """An empty server. Its folder is removed afterwards."""
    shutil.rmtree(work, ignore_errors=True)
    store = Store(work)
    try:
        store.wait()
        yield store
    finally:
        store.process.kill()
        store.process.wait()
        shutil.rmtree(work)


class Request(NamedTuple):
    """`send` passes it on, and returns the status, the headers and the body of the answer."""

    method: str
    path: str
    headers: dict[str, str]
    send: Callable[[], Answer]


# Without an answer, the proxy closes the connection.
Answer = tuple[int, list[tuple[str, str]], bytes] | None


def refusal(status: int, code: str) -> Answer:
    """An error of S3."""
    return status, [], f"<?xml version='1.0'?><Error><Code>{code}</Code></Error>".encode()


class Proxy(ThreadingHTTPServer):
    """`fault` decides about each request. `seen` has the method and the path of all, and `received` the size of their bodies."""

    def __init__(self, store: Store) -> None:
        super().__init__(("127.0.0.1", brokers.free_port()), _Handler)
        self.store, self.url = store, f"http://127.0.0.1:{self.server_port}"
        self.seen: list[tuple[str, str]] = []
        self.received: list[int] = []
        # It then closes each connection before the body.
        self.is_away = False
        self.fault: Callable[[Request], Answer] | None = None
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def handle_error(self, *_: object) -> None:
        """A node that was killed has left its connections."""


class _Handler(BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True
    server: Proxy

    def _pass(self) -> None:
        if self.server.is_away:
            self.close_connection = True
            return

        size = int(self.headers.get("content-length", 0))
        method, path, headers, body = self.command, self.path, dict(self.headers), self.rfile.read(size)

        def send() -> Answer:
            with closing(http.client.HTTPConnection("127.0.0.1", self.server.store.port)) as connection:
                connection.request(method, path, body or None, headers)
                answer = connection.getresponse()
                return answer.status, answer.getheaders(), answer.read()

        self.server.seen.append((method, path))
        self.server.received.append(len(body))
        fault = self.server.fault
        if len(body) < size or (answer := fault(Request(method, path, headers, send)) if fault else send()) is None:
            self.close_connection = True
            return
        with suppress(OSError):
            self.send_response_only(answer[0])
            for name, value in answer[1]:
                if name.lower() not in ("content-length", "transfer-encoding", "connection"):
                    self.send_header(name, value)
            self.send_header("content-length", str(len(answer[2])))
            self.end_headers()
            self.wfile.write(answer[2])

    do_GET = do_PUT = do_POST = do_DELETE = _pass

    def log_message(self, *_: object) -> None:
        """Prints nothing."""
