"""Reads a user's stream of events as a browser does: after a broken connection it resumes with the last id."""

import itertools
import json
import socket
import threading
from collections.abc import Sequence
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException, HTTPResponse
from typing import NamedTuple

from clients.notify.api import ROOT, Json
from harness.lab import PATIENCE_SECONDS, until


class Event(NamedTuple):
    """A notice has no name."""

    name: str
    id: str
    data: Json


class Stream:
    """Tries the ports in turn until it is closed, its token has expired, or a node refuses it with a status other than 503."""

    def __init__(self, ports: Sequence[int], query: str, last_id: str = "") -> None:
        self.events: list[Event] = []
        self.last_id = last_id
        # The status of the refusal.
        self.refusal = 0
        self._closed = threading.Event()
        self._socket: socket.socket | None = None
        self._thread = threading.Thread(target=self._run, args=(ports, query), daemon=True)
        self._thread.start()

    def named(self, name: str) -> list[Json]:
        """The data of the events with this name so far."""
        return [it.data for it in self.events if it.name == name]

    @property
    def notices(self) -> list[Json]:
        """The notices so far."""
        return self.named("")

    def wait(self, count: int) -> list[Json]:
        """Waits for at least so many notices."""
        until(f"{count} notices in the stream", lambda: len(self.notices) >= count)
        return self.notices

    def close(self) -> None:
        """Ends the connection."""
        self._closed.set()
        if self._socket:
            with suppress(OSError):
                self._socket.shutdown(socket.SHUT_RDWR)

    def _run(self, ports: Sequence[int], query: str) -> None:
        for port in itertools.cycle(ports):
            with suppress(OSError, HTTPException), closing(HTTPConnection("127.0.0.1", port, PATIENCE_SECONDS)) as connection:
                headers = {"Last-Event-ID": self.last_id} if self.last_id else {}
                connection.request("GET", f"{ROOT}/me/stream?{query}", headers=headers)
                self._socket = connection.sock
                response = connection.getresponse()
                if response.status == 200:
                    self._read(response)
                elif response.status != 503:
                    self.refusal = response.status
            if self.refusal or self.named("expired") or self._closed.wait(0.1):
                return

    def _read(self, response: HTTPResponse) -> None:
        fields: dict[str, str] = {}
        while not self._closed.is_set() and (line := response.readline()).endswith(b"\n"):
            if line.strip():
                name, _, value = line.decode().rstrip("\n").partition(":")
                fields[name] = value.removeprefix(" ")
                continue
            self.last_id = fields.get("id", self.last_id)
            if "data" in fields:
                self.events.append(Event(fields.get("event", ""), fields.get("id", ""), json.loads(fields["data"] or "{}")))
            fields = {}
