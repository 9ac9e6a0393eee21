"""The brokers that the tests use. They start with port 0 and no other listener, and the tests read their greetings."""

import os
import sys
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import pytest

from clients.http_api.lab import CLIENTS, ApiNode, Start, starting, three
from harness import environments, install


@pytest.fixture(scope="module")
def start(request: pytest.FixtureRequest, binary: Path) -> Iterator[Start]:
    """Starts brokers, which end with the module."""
    python = str(environments.activate(CLIENTS))
    work = install.RUNS / "http" / request.path.stem.removeprefix("test_")
    with (install.alone("http"), mock.patch.dict(os.environ, no_proxy="*"), mock.patch.object(sys, "executable", python),
          starting(work) as start_one):
        yield start_one


@pytest.fixture(scope="module", params=[1, 3], ids="nodes{}".format)
def api(request: pytest.FixtureRequest, start: Start) -> ApiNode:
    """A lone broker, and then the last of three behind a path prefix."""
    return start() if request.param == 1 else three(start, "http.path.prefix=/a/b")[-1]
