"""A network with only loopback for a test, because RabbitMQ probes its distribution port on all addresses.

A program restarts itself with `rabbitmq.isolate`. pytest cannot restart, so it moves its thread instead, which needs root on Linux.
"""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from unittest import mock

from harness import install, ports, rabbitmq


@contextmanager
def own_network() -> Iterator[None]:
    """Isolates this thread, and the threads and processes that it starts. Install programs before, and take ports afterwards."""
    install.need("ip", "iproute2")
    with open("/proc/thread-self/ns/net", "rb") as original:
        os.unshare(os.CLONE_NEWNET)
        try:
            subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
            with ports.of_another_network(), mock.patch.dict(os.environ, {rabbitmq.ISOLATED: "1"}):
                yield
        finally:
            os.setns(original, os.CLONE_NEWNET)
