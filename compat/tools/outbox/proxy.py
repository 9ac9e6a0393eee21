"""Passes a relay's connection to PostgreSQL on, and stops at a chosen step of a round."""

import select
import socket
import threading
from contextlib import suppress

from harness import brokers

# The messages of a round, counted from the one that stores its batches.
BEFORE_BEGIN, AFTER_BEGIN, BEFORE_END, AFTER_END = range(4)


class Proxy:
    """For one connection. It holds the message of a step back until `go_on`, and `has_stopped` then."""

    def __init__(self, port: int, step: int) -> None:
        self.listener = socket.create_server(("127.0.0.1", brokers.free_port()))
        self.url = f"postgres://postgres@127.0.0.1:{self.listener.getsockname()[1]}/postgres"
        self.has_stopped, self._is_decided, self._passes = threading.Event(), threading.Event(), False
        threading.Thread(target=self._run, args=(port, step), daemon=True).start()

    def go_on(self, passes: bool) -> None:
        """Passes the message on, or else closes the connection."""
        self._passes = passes
        self._is_decided.set()

    def _run(self, port: int, step: int) -> None:
        with self.listener, self.listener.accept()[0] as relay, socket.create_connection(("127.0.0.1", port)) as server, suppress(OSError):
            count = -1
            while chunk := (source := select.select([relay, server], [], [])[0][0]).recv(1 << 20):
                # A step begins when the direction changes.
                count += (count < 0 and b'"producer"' in chunk) or (count >= 0 and count % 2 == (source is relay))
                if count == step and not self.has_stopped.is_set():
                    self.has_stopped.set()
                    self._is_decided.wait()
                    if not self._passes:
                        return
                (server if source is relay else relay).sendall(chunk)
