"""Sends and reads through RocketMQ and HTTP until standard input ends, then judges. Prints lines of JSON.

Only the writer with idempotency keys repeats a message. So a second copy of any message is the cluster's fault.
"""

import http.client
import itertools
import json
import sys
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import grpc
from rocketmq.grpc_protocol import service_pb2, service_pb2_grpc

sys.path.append(str(Path(__file__).resolve().parents[2]))

from faults.gateway import deliveries

TOPIC = {"name": "gateway"}
OK, TRANSACTION, COMMIT = 20000, 4, 1
PAUSE_SECONDS, CALL_SECONDS, END_SECONDS_MAX = 0.05, 12, 90


class NodeClient:
    """A client of one node's RocketMQ and HTTP ports. A call returns `None` if it fails."""

    def __init__(self, rocketmq: str, web: str) -> None:
        channel = grpc.insecure_channel(rocketmq, [("grpc.max_reconnect_backoff_ms", 200), ("grpc.enable_http_proxy", 0)])
        self.stub, self.web = service_pb2_grpc.MessagingServiceStub(channel), web

    def call(self, method: str, **fields: Any) -> Any:
        """A RocketMQ call. A stream becomes a list."""
        request = getattr(service_pb2, f"{method}Request")(**fields)
        try:
            answer = getattr(self.stub, method)(request, metadata=[("x-mq-client-id", "load")], timeout=CALL_SECONDS)
            return list(answer) if not hasattr(answer, "status") else answer if answer.status.code == OK else None
        except grpc.RpcError:
            return None

    def ask(self, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None) -> Any:
        """An HTTP request."""
        connection = http.client.HTTPConnection(self.web, timeout=CALL_SECONDS)
        try:
            connection.request(method, f"/api/v1/{path}", body and json.dumps(body),
                               {"content-type": "application/json", "host": "localhost"} | (headers or {}))
            answer = connection.getresponse()
            return json.load(answer) if answer.status in (200, 201) else None
        except (OSError, ValueError, http.client.HTTPException):
            return None
        finally:
            connection.close()


class Run:
    """All clients."""

    def __init__(self, nodes: list[NodeClient]) -> None:
        self.nodes, self.history = nodes, deliveries.History()
        self.counts: dict[str, int] = {}
        self.is_ending, self.is_over = threading.Event(), threading.Event()
        self.turns = itertools.count()
        self.has_read_all = False

    def anywhere(self, attempt: Callable[[NodeClient], Any]) -> Any:
        """Tries one node after the other until one answers."""
        while not self.is_over.is_set():
            if (answer := attempt(self.nodes[next(self.turns) % len(self.nodes)])) is not None:
                return answer
            time.sleep(PAUSE_SECONDS)
        return None

    def write(self, name: str, send: Callable[[str, int], dict[str, int | None]]) -> None:
        """`send` returns what was acknowledged."""
        for number in itertools.count():
            if self.is_ending.wait(PAUSE_SECONDS):
                return
            acknowledged = send(f"{name} #{number}", number)
            self.history.acknowledged.update(acknowledged)
            self.counts[name] += len(acknowledged)

    def send(self, node: NodeClient, body: str, number: int) -> dict[str, int | None]:
        """Of five messages, one is delayed and one is transactional."""
        kinds: dict[int, Any] = {0: {"delivery_timestamp": {"seconds": int(time.time()) + 1}}, 1: {"message_type": TRANSACTION}}
        kind = kinds.get(number % 5, {})
        message = {"topic": TOPIC, "body": body.encode(), "system_properties": {"message_id": body, **kind}}
        if (answer := node.call("SendMessage", messages=[message])) is None:
            return {}
        sent = answer.entries[0]
        if number % 5 == 1:
            end = {"topic": TOPIC, "message_id": body, "transaction_id": sent.transaction_id, "resolution": COMMIT}
            if not any(other.call("EndTransaction", **end) for other in [node, *self.nodes]):
                return {}
        return {body: None if kind else sent.offset}

    def post(self, node: NodeClient | None, body: str, _number: int) -> dict[str, int | None]:
        """Two records. Without a node, it uses a key, and repeats the request even after it has succeeded."""
        bodies = [f"{body}a", f"{body}b"]
        request = ("POST", "topics/gateway/records", {"records": [{"value": it} for it in bodies]})
        if node:
            answer = node.ask(*request)
        else:
            _, answer = (self.anywhere(lambda it: it.ask(*request, {"idempotency-key": body})) for _ in range(2))
        return {it: stored["offset"] for it, stored in zip(bodies, answer["records"], strict=True)} if answer else {}

    def consume(self) -> None:
        """Receives and acknowledges at one node after the other."""
        times = {"invisible_duration": {"seconds": 5}, "long_polling_timeout": {"nanos": 200_000_000}}
        for node in itertools.cycle(self.nodes):
            if self.is_over.wait(PAUSE_SECONDS):
                return
            frames = node.call("ReceiveMessage", group=TOPIC, message_queue={"topic": TOPIC}, batch_size=256, **times)
            if messages := [frame.message for frame in frames or () if frame.HasField("message")]:
                self.history.received.update(it.body.decode() for it in messages)
                entries = [{"receipt_handle": it.system_properties.receipt_handle} for it in messages]
                node.call("AckMessage", group=TOPIC, topic=TOPIC, entries=entries)

    def read(self, found: list[tuple[str, int]], ends: dict[int, int]) -> bool:
        """Reads on in every partition; returns whether there was more."""
        before = len(found)
        for partition, offset in ends.items():
            query = urlencode({"partition": partition, "from": offset, "limit": 1000})
            page = self.anywhere(partial(NodeClient.ask, method="GET", path=f"topics/gateway/records?{query}"))
            for record in page["records"] if page else ():
                found.append((record["value"], record["offset"]))
                ends[partition] = record["offset"] + 1
        return len(found) > before

    def follow(self, ends: dict[int, int]) -> None:
        """Reads while the others write."""
        while not self.is_ending.wait(10 * PAUSE_SECONDS):
            self.read(self.history.followed, ends)

    def give_up_after(self, seconds: float) -> None:
        """Ends all waiting."""
        self.is_over.wait(seconds)
        self.is_over.set()

    def play(self) -> None:
        """Returns with the whole history."""
        new = {"name": "gateway", "partitions": 3, "settings": {"delivery.delay": "true"}}
        self.anywhere(lambda it: it.ask("POST", "topics", new) or it.ask("GET", "topics/gateway"))
        self.anywhere(lambda it: it.ask("PATCH", "groups/gateway/settings", {"changes": {"share.auto.offset.reset": "earliest"}}))
        writers: dict[str, Callable[[str, int], dict[str, int | None]]] = {"HTTP with keys": partial(self.post, None)}
        for number, node in enumerate(self.nodes, 1):
            writers |= {f"RocketMQ at node {number}": partial(self.send, node), f"HTTP at node {number}": partial(self.post, node)}
        self.counts.update(dict.fromkeys(writers, 0))
        followed, stored = dict.fromkeys(range(3), 0), dict.fromkeys(range(3), 0)
        threads = [start(partial(self.write, *it)) for it in writers.items()] + [start(partial(self.follow, followed))]
        start(self.consume)
        self.is_ending.wait()
        start(partial(self.give_up_after, END_SECONDS_MAX))
        for thread in threads:
            thread.join()
        history = self.history
        # Delayed messages may still come, also those that were not acknowledged.
        while not self.is_over.is_set():
            if self.read(history.stored, stored) | self.read(history.followed, followed):
                continue
            self.has_read_all |= not self.is_over.is_set()
            if not deliveries.faults(history, may_repeat=True):
                return
            time.sleep(10 * PAUSE_SECONDS)


def start(work: Callable[[], object]) -> threading.Thread:
    """A thread that does not keep the process alive."""
    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    return thread


def main() -> None:
    """The argument is the plan, as `load.py` writes it."""
    deliveries.self_test()
    plan = json.loads(sys.argv[1])
    run = Run([NodeClient(*it) for it in plan["nodes"]])
    waiting, playing = start(sys.stdin.read), start(run.play)
    while playing.is_alive():
        if not waiting.is_alive():
            run.is_ending.set()
        print(json.dumps({"acknowledged": dict(run.counts)}), flush=True)
        playing.join(0.2)
    run.is_over.set()
    idle = [f"{name} got no acknowledgement" for name, count in (run.counts or {"every writer": 0}).items() if not count]
    unread = [f"the final read reached only {len(run.history.stored)} records in {END_SECONDS_MAX} s, so nothing was judged"]
    faults = deliveries.faults(run.history, plan["may_repeat"]) if run.has_read_all else unread
    print(json.dumps({"acknowledged": run.counts, "faults": idle + faults}), flush=True)


if __name__ == "__main__":
    main()
