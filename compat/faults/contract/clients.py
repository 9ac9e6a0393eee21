"""The processes of the ways, and what the cluster needs for them: topics, queues, streams, groups and services."""

import os
import signal
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

from clients.remoting import builds
from faults.contract import api, history, streams
from faults.contract.history import History
from faults.contract.machine import SHIM, Machine
from faults.contract.ways import table
from faults.contract.ways.table import Way
from harness import cache, install

COMPAT = install.ROOT / "compat"
# The pairs of protocols use the same clients.
PYTHON = install.python_tool("pairs-python", COMPAT / "clients" / "pairs" / "requirements.txt")


def install_all() -> None:
    """Installs what is missing. A run has no network for that later."""
    PYTHON.ready()
    SHIM.ready()
    builds.built("go")


def start_program(name: str, arguments: list[str], log: Path, variables: dict[str, str] | None = None) -> subprocess.Popen[str]:
    """Starts a program of this folder with the clients' Python. Its home is the folder of its log."""
    log.parent.mkdir(parents=True, exist_ok=True)
    environment = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
    environment |= {"HOME": str(log.parent), cache.VARIABLE: str(cache.CACHE)} | (variables or {})
    with open(log, "wb") as errors:
        return subprocess.Popen([PYTHON.directory / "bin" / "python", "-P", Path(__file__).with_name(name), *arguments], text=True,
                                stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors, env=environment, start_new_session=True)


def kill_program(process: subprocess.Popen[str]) -> None:
    """Ends such a program, and those that it has started."""
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


class Clients:
    """The worker of one way. Its log and the lines of its history are in `home`."""

    def __init__(self, way: Way, hosts: list[str], home: Path, bulk_rate: int) -> None:
        self.way = way
        self.live, self.waiting = self.lanes = [History(way.lane(it)) for it in table.LANES]
        self.process = start_program("worker.py", [way.name, *hosts], home / f"{way.name}.log", {"BULK_RATE": str(bulk_rate)})
        threading.Thread(target=self._listen, args=(home / f"{way.name}.history",), daemon=True).start()

    def _listen(self, path: Path) -> None:
        lanes = {it.name: it for it in self.lanes}
        with open(path, "w", encoding="utf-8", buffering=1) as record:
            for line in self.process.stdout or ():
                if not line.endswith((f" {history.AWAY} \n", f" {history.RESTING} \n")):
                    record.write(line)
                name, _, rest = line.rstrip("\n").partition(" ")
                if name in lanes:
                    at, word, rest = rest.split(" ", 2)
                    lanes[name].add(float(at), word, rest)

    def tell(self, *words: object) -> None:
        """Gives an order; `worker.py` lists them."""
        with suppress(BrokenPipeError):
            print(*words, file=self.process.stdin, flush=True)

    def kill(self) -> None:
        """Ends the worker and its programs."""
        kill_program(self.process)


def provide(node: Machine, ways: list[Way]) -> None:
    """Creates what the ways need and is missing."""
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda it: _provide(node, *it), [(way, lane) for way in ways for lane in table.LANES]))


def _provide(node: Machine, way: Way, lane: str) -> None:
    name = way.lane(lane)

    def topic(name: str, settings: dict[str, str]) -> None:
        answer = api.ask(node.host, "POST topics", {"name": name, "partitions": 1, "settings": settings})
        if answer.status == 409:
            node.web(f"PATCH topics/{name}/settings", {"changes": settings})
        else:
            answer.sure()

    def queue(name: str, arguments: dict[str, object]) -> None:
        # With one active consumer, a reader's new connection cannot overtake what its old one holds.
        node.web("POST amqp/queues", {"vhost": "/", "name": name, "arguments": {"x-single-active-consumer": True} | arguments})

    def group(name: str, settings: dict[str, str]) -> None:
        node.web(f"PATCH groups/{name}/settings", {"changes": {"share.auto.offset.reset": "earliest"} | settings})

    if way.name == "queue-letter":
        queue(f"{name}-dead", {})
        queue(name, {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": f"{name}-dead"})
    elif way.name == "amqp-commit":
        queue(f"{name}-copies", {"x-max-length-bytes": 1, "x-overflow": "reject-publish"})
        queue(name, {})
    elif way.name == "amqp-stream":
        node.web("POST amqp/queues", {"vhost": "/", "name": name, "arguments": {"x-queue-type": "stream"}})
    elif way.store == table.QUEUE:
        queue(name, {})
    if way.store == table.STREAM:
        # With one message in flight, a reader's new connection cannot overtake what its old one holds.
        streams.provide(node, name, max_ack_pending=1)
    elif way.store != table.INTERNAL:
        is_delayed = way.name in ("delayed", "rocketmq", "remoting")
        topic(name, {"max.message.bytes": str(table.MESSAGE_BYTES_MAX)} | ({"delivery.delay": "true"} if is_delayed else {}))
    if way.name == "share-group":
        group(name, {})
    elif way.name == "dead-letter":
        topic(f"dlq.{name}", {"errors.deadletterqueue.group.enable": "true"})
        group(f"{name}-jobs", {"errors.deadletterqueue.topic.name": f"dlq.{name}",
                               "errors.deadletterqueue.copy.record.enable": "true"})
    elif way.name == "stored-event":
        node.output("service", "declare", f"{name}.>", f"--topic={name}")
    elif way.name == "actor":
        node.output("service", "declare", f"{name}.*", "--keyed", "--durable", "--timeout=3s")
    elif way.name == "notice":
        node.web(f"PUT notify/apps/{name}/templates/note", {"title": "Note", "kind": "long_term", "category": "education",
                                                            "text": "{{body}}", "fields": [{"name": "body", "type": "text"}]})
