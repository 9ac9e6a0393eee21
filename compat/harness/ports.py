"""Hands out ports that stay free until their server binds them, also while other checks run.

A port that the system chooses is free only at that moment: any outgoing connection may take it next. So these ports lie
below the system's own range. A process reserves them in blocks, by holding the first port of each block.
"""

import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager

# Linux gives outgoing connections the ports from 32768 on, and other systems higher ones.
# The folders of released clusters, which `cargo test` opens, remember ports below 21000.
BLOCKS = range(21_000, 32_000, 50)
_held: list[socket.socket] = []
_lock = threading.Lock()


def _bound(port: int) -> socket.socket | None:
    """A socket on this port, unless the port is in use or its last connections still linger."""
    probe = socket.socket()
    try:
        probe.bind(("127.0.0.1", port))
    except OSError:
        probe.close()
        return None
    return probe


def _unused() -> Iterator[int]:
    """The free ports of one block after the other."""
    for first in BLOCKS:
        if reservation := _bound(first):
            _held.append(reservation)
            for port in range(first + 1, first + BLOCKS.step):
                if probe := _bound(port):
                    probe.close()
                    yield port


_ports = _unused()


def free_port() -> int:
    """A port that no other check gets, and no outgoing connection."""
    with _lock:
        port = next(_ports, None)
    if port is None:
        raise RuntimeError(f"no free port is left from {BLOCKS.start} to {BLOCKS.stop}")
    return port


@contextmanager
def of_another_network() -> Iterator[None]:
    """Hands out other blocks meanwhile, because a reservation holds only in the network that it was made in."""
    global _ports
    outer = _ports
    _ports = _unused()
    try:
        yield
    finally:
        _ports = outer
