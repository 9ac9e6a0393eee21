"""Measures the lists with 10,000 topics, 100,000 partitions and 5,000 groups."""

import argparse
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "compat"))

from clients.http_api.lab import CLIENTS, starting
from harness import brokers, environments, install

environments.activate(CLIENTS)

from confluent_kafka.admin import AdminClient, NewTopic

from clients.http_api.lab import PATIENCE, Api, ApiNode, Start, three

PAGES = ["topics", "topics?sort=-bytes&q=topic", "groups?sort=-lag", "groups?topic=topic-7", "groups/group-7",
         "dead-letters", "cluster", "nodes", "health", "/metrics"]


def cpu_percent(node: ApiNode, pages: list[str], rounds: int) -> float:
    """The broker's share of a core while a console polls these pages every five seconds."""
    before, began = node.cpu_seconds(), time.monotonic()
    for _ in range(rounds):
        for page in pages:
            node(f"GET {page}")
        time.sleep(5)
    return 100 * (node.cpu_seconds() - before) / (time.monotonic() - began)


def measure(start: Start, size: int) -> None:
    """Prints the time of each page, and the cost of a console."""
    nodes = three(start) if size == 3 else [start()]
    node = nodes[-1]
    admin = AdminClient({"bootstrap.servers": node.bootstrap})
    for first in range(0, 10_000, 500):
        for created in admin.create_topics([NewTopic(f"topic-{n}", 10) for n in range(first, first + 500)]).values():
            created.result(PATIENCE)
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda n: Api(node.url)(f"POST groups/group-{n}/reset", {"to": "end", "topic": f"topic-{n}"}),
                      range(5000)))
    print(f"\n{size} nodes. CPU without a console: {cpu_percent(node, [], 6):.2f} % of a core")
    for page in PAGES:
        answers = [node.send(f"GET {page}") for _ in range(10)]
        assert all(it.ok for it in answers)
        times = [it.elapsed.total_seconds() * 1000 for it in answers]
        print(f"{page:30} median {statistics.median(times):6.1f} ms, slowest {max(times):6.1f} ms")
    assert [node("GET cluster")[it] for it in ["topics", "partitions", "groups"]] == [10_000, 100_000, 5000]
    print(f"CPU with a console: {cpu_percent(node, ['cluster', 'topics', 'health'], 12):.2f} % of a core")
    for node in nodes:
        node.kill()


def main() -> None:
    """Measures one node, and then three."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=brokers.Broker.binary, help="the walser to measure")
    brokers.Broker.binary = parser.parse_args().binary.resolve()

    for size in (1, 3):
        with starting(install.RUNS / "http" / f"scale-{size}") as start:
            measure(start, size)


if __name__ == "__main__":
    main()
