"""A test's own network has only loopback, and ends with the test."""

import socket
import subprocess

import pytest

from harness import isolation, ports

pytestmark = [pytest.mark.root]


def test_a_process_sees_only_loopback():
    with isolation.own_network():
        routes = subprocess.check_output(["ip", "route", "show", "table", "main"], text=True)
    assert routes == ""


def test_the_thread_returns_after_an_error():
    with socket.create_server(("127.0.0.1", ports.free_port())) as server:
        with pytest.raises(ConnectionRefusedError), isolation.own_network():
            socket.create_connection(server.getsockname())
        socket.create_connection(server.getsockname()).close()
