"""The brokers that the tests use."""

import shutil
from collections.abc import Iterator

import pytest

from clients.http_api.lab import Node, Start, eventually


@pytest.fixture(scope="module")
def start(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Start]:
    """Starts brokers, which end with the module."""
    nodes: list[Node] = []

    def start_one(*options: str, default_port: bool = False) -> Node:
        nodes.append(Node(tmp_path_factory.mktemp("node"), *options, default_port=default_port))
        return nodes[-1]

    yield start_one
    for node in nodes:
        node.kill()
        shutil.rmtree(node.data)
    assert not [node.log for node in nodes if "panicked" in node.log.read_text()]


def three(start: Start, *options: str) -> list[Node]:
    """A cluster in which all nodes vote."""
    first = start(*options)
    nodes = [first, *(start(f"--join={first.kafka}", *options) for _ in range(2))]
    eventually(lambda: all([it["alive"] and it["role"] != "observer" for it in node("GET nodes")["items"]] == [True] * 3
                           for node in nodes))
    return nodes


@pytest.fixture(scope="module", params=["one", "three"])
def api(request: pytest.FixtureRequest, start: Start) -> Node:
    """A lone broker, and then the last of three behind a path prefix."""
    return start() if request.param == "one" else three(start, "http.path.prefix=/a/b")[-1]
