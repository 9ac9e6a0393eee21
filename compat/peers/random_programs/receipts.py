"""Programs for RocketMQ's gRPC API, through the official stub: a producer, a simple consumer, and a reader of dead letters."""

import gzip
import hashlib
import importlib
import json
import os
import queue
import random
import sys
import threading
import time
import zlib
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import cache
from typing import Any
from unittest.mock import patch

import lives
from accepted import accept
from engine import Step, weighted
from lives import EARLY_SECONDS, QUEUES, Life, Seen, drop

from clients.remoting import frames
from clients.rocketmq import apps
from harness import install
from harness.lab import expect, until

OK, NOTHING_NEW = 20000, 40401
PRODUCER, SIMPLE_CONSUMER = 1, 3
IDENTITY, GZIP = 1, 2
CRC32, MD5 = 1, 2
TYPES = {"plain": 1, "ordered": 2, "delayed": 3, "recalled": 3, "half": 4}
ENDINGS = {"commit": 1, "rollback": 2}
ALL_TAGS = {"type": 1, "expression": "*"}
UPDATE_GROUP = 200
CALL_SECONDS, HEARTBEAT_SECONDS = 60, 10


@cache
def modules() -> list[Any]:
    """The gRPC library, the messages and the stub. Only this protocol needs them."""
    sys.path.append(str(next(apps.PYTHON.ready().glob("lib/python*/site-packages"))))
    # The package opens a log in the home folder.
    with patch.dict(os.environ, HOME=str(install.RUNS / "peers")):
        service = "rocketmq.grpc_protocol.service_pb2"
        return [importlib.import_module(it) for it in ("grpc", service, f"{service}_grpc")]


def ms(time_ms: int) -> dict[str, int]:
    """A duration or a time."""
    return {"seconds": time_ms // 1000, "nanos": time_ms % 1000 * 10**6}


def draw(dice: random.Random) -> list[Step]:
    """A program."""
    def step(kind: str, *details: object) -> Step:
        # A consumer hides a message for some milliseconds, or gives up. After the last reaction, it acknowledges.
        reactions = dice.choices([("later", 1_000), ("later", 2_000), ("give up", 0)], [4, 1, 2], k=dice.choice([0, 0, 0, 1, 1, 2]))
        accept("grpc-control-characters")
        return kind, dice.choice(details), lives.content(dice, "two lines"), tuple(reactions)

    return weighted(dice, [
        (8, lambda: step("plain", None)),
        (2, lambda: step("ordered", "line", "é")),
        (4, lambda: step("delayed", 1_000, 2_500, -5_000)),
        (1, lambda: step("recalled", 8_000)),
        # What the producer says at once, and what it answers to a check.
        (4, lambda: step("half", ("commit", ""), ("commit", ""), ("rollback", ""), ("", "commit"), ("", "rollback"))),
    ], lives.STEPS)


class Client:
    """A client of one topic, with its stream of commands."""

    def __init__(self, channel: Any, port: int, name: str, topic: str, kind: int) -> None:
        _, self.requests, stubs = modules()
        self.kind, self.stub = kind, stubs.MessagingServiceStub(channel)
        self.metadata = [("x-mq-client-id", f"{name}-{kind}"), ("x-mq-language", "JAVA"), ("x-mq-client-version", "5.0.8")]
        self.usual = {"topic": {"name": topic}, "group": {"name": name},
                      "endpoints": {"scheme": 1, "addresses": [{"host": "127.0.0.1", "port": port}]}}
        self.queue = until(f"the route of {topic}", lambda: self.call("QueryRoute").message_queues)[0]
        role = {"subscription": {"group": {"name": name}, "subscriptions": [{"topic": {"name": topic}, "expression": ALL_TAGS}]}}
        settings = {"client_type": kind, **({"publishing": {"topics": [{"name": topic}]}} if kind == PRODUCER else role)}
        self.reports: queue.Queue[Any] = queue.Queue()
        self.reports.put(self.requests.TelemetryCommand(settings=settings))
        self.commands = self.stub.Telemetry(iter(self.reports.get, None), metadata=self.metadata)
        next(self.commands)

    def call(self, method: str, **fields: Any) -> Any:
        """Fills in the topic and the group."""
        kind = getattr(self.requests, f"{method}Request")
        usual = {name: it for name, it in self.usual.items() if name in kind.DESCRIPTOR.fields_by_name}
        return getattr(self.stub, method)(kind(**usual | fields), metadata=self.metadata, timeout=CALL_SECONDS, wait_for_ready=True)

    def checks(self) -> Iterator[Any]:
        """The half messages that the broker asks about."""
        name = "recover_orphaned_transaction_command"
        return (getattr(it, name) for it in self.commands if it.HasField(name))

    def deliveries(self) -> Iterator[Any]:
        """The messages of all queues."""
        self.queue.id = -1
        while True:
            for frame in self.call("ReceiveMessage", message_queue=self.queue, batch_size=32, invisible_duration=ms(3_600_000),
                                   long_polling_timeout=ms(5_000), filter_expression=ALL_TAGS):
                if frame.HasField("message"):
                    yield frame.message
                elif frame.HasField("status"):
                    expect(f"success of a receive ({frame.status})", frame.status.code in (OK, NOTHING_NEW), True)


class Play(lives.Play):
    """Three clients on one connection. A thread for each waits for the broker, and `poll` does what they have found."""

    def __init__(self, ports: list[int], name: str, cleanup: ExitStack) -> None:
        super().__init__(ports, name, cleanup)
        self.create(name, QUEUES, attributes="+message.type=MIXED")
        self.create(f"%DLQ%{name}", 1)
        channel = cleanup.enter_context(modules()[0].insecure_channel(f"127.0.0.1:{ports[1]}"))
        self.producer = Client(channel, ports[1], name, name, PRODUCER)
        self.found: queue.Queue[tuple[Client, Any, float]] = queue.Queue()
        self.unresolved: set[str] = set()
        self.timers: dict[str, int] = {}
        self.clients: list[Client] = []
        self.last_heartbeat = time.time()
        self.follow(self.producer, self.producer.checks)
        for group, topic in ((name, name), (f"{name}-letters", f"%DLQ%{name}")):
            answer = frames.ask(f"127.0.0.1:{ports[0]}", UPDATE_GROUP, {}, json.dumps({"groupName": group}).encode())
            expect(f"the code for the group {group} ({answer.remark})", answer.code, frames.OK)
            client = Client(channel, ports[1], group, topic, SIMPLE_CONSUMER)
            self.follow(client, client.deliveries)

    def follow(self, client: Client, source: Callable[[], Iterator[Any]]) -> None:
        """Passes on all that a client gets, until its connection closes."""
        def pump() -> None:
            try:
                for item in source():
                    self.found.put((client, item, time.time()))
            except (modules()[0].RpcError, RuntimeError, ValueError) as error:
                self.found.put((client, error, 0))

        self.clients.append(client)
        self.cleanup.callback(client.reports.put, None)
        threading.Thread(target=pump, daemon=True).start()

    def send(self, number: int, step: Step) -> None:
        (kind, detail, parts, _), life, due = step, self.begin(number, step), time.time()
        body = parts.get("body", b"x")
        system = {"message_id": life.id, "message_type": TYPES[kind], "tag": parts.get("tag"), "keys": parts.get("keys"),
                  "born_timestamp": ms(life.born_ms), "born_host": "shop-1", "trace_context": parts.get("trace"),
                  "body_encoding": GZIP if "is_packed" in parts else IDENTITY}
        if kind == "ordered":
            # Each message has a group of its own, so that the steps do not depend on each other.
            system["message_group"] = f"{detail}{number}"
        elif kind in ("delayed", "recalled"):
            self.timers[life.id], due = int(due * 1_000) + detail, due + max(0, detail / 1_000)
            system["delivery_timestamp"] = ms(self.timers[life.id])
        answer = self.producer.call("SendMessage", messages=[{
            "topic": {"name": self.name}, "body": gzip.compress(body, mtime=0) if "is_packed" in parts else body,
            "user_properties": parts.get("properties"), "system_properties": system}])
        life.seen.append({"event": "sent", "code": answer.status.code, "ids": [it.message_id for it in answer.entries]})
        self.wait(life, due, answer.status.code == OK and kind != "recalled")
        if answer.status.code == OK and kind == "recalled":
            answer = self.producer.call("RecallMessage", recall_handle=answer.entries[0].recall_handle)
            life.seen.append({"event": "recalled", "code": answer.status.code, "message_id": answer.message_id})
        elif answer.status.code == OK and kind == "half" and detail[0]:
            self.end(life, detail[0], answer.entries[0].transaction_id, is_checked=False)
        elif answer.status.code == OK and kind == "half":
            self.unresolved.add(life.id)

    def end(self, life: Life, ending: str, transaction: str, is_checked: bool) -> None:
        """Tells the broker how a transaction has ended."""
        self.wait(life, time.time(), ending == "commit")
        answer = self.producer.call("EndTransaction", message_id=life.id, transaction_id=transaction, resolution=ENDINGS[ending],
                                    source=1 + is_checked)
        life.seen.append({"event": ending, "code": answer.status.code})

    def poll(self) -> None:
        while True:
            if time.time() > self.last_heartbeat + HEARTBEAT_SECONDS:
                self.last_heartbeat = time.time()
                for it in self.clients:
                    it.call("Heartbeat", client_type=it.kind)
            if self.found.empty():
                return
            client, item, when = self.found.get()
            if isinstance(item, Exception):
                raise item
            if client is not self.producer:
                self.take(client, item, when)
            elif (life := self.lives[item.message.system_properties.message_id]).id in self.unresolved:
                self.unresolved.remove(life.id)
                life.seen.append({"event": "checked", **self.shown(life, item.message)})
                self.end(life, life.step[1][1], item.transaction_id, is_checked=True)

    def shown(self, life: Life, message: Any) -> Seen:
        """What a client sees, with a meaning in place of each value that belongs to one broker or one run."""
        system, digest = message.system_properties, message.system_properties.body_digest
        seen: Seen = {field.name: " ".join(str(it).split()) for field, it in system.ListFields()}
        sums = {CRC32: f"{zlib.crc32(message.body):X}", MD5: hashlib.md5(message.body).hexdigest().upper()}
        seen |= {it: it in seen for it in ("store_timestamp", "store_host", "receipt_handle", "queue_offset")}
        seen["body_digest"] = sums.get(digest.type, "").lstrip("0") == digest.checksum.lstrip("0")
        seen["queue_id"] = system.queue_id < QUEUES
        seen["born_timestamp"] = system.born_timestamp.ToMilliseconds() - life.born_ms
        if system.HasField("delivery_timestamp"):
            is_as_sent = system.delivery_timestamp.ToMilliseconds() == self.timers.get(life.id)
            seen["delivery_timestamp"] = "as sent" if is_as_sent else "another"
        return seen | {"topic": message.topic.name, "body": message.body, **message.user_properties}

    def take(self, client: Client, message: Any, when: float) -> None:
        """Notes a delivery, and reacts to it."""
        system, is_dead = message.system_properties, client.usual["topic"] != {"name": self.name}
        life, earlier = self.arrive(system.message_id), time.time()
        event = "dead" if is_dead else "retried" if any(it["event"] == "delivered" for it in life.seen) else "delivered"
        life.seen.append({"event": event, **self.shown(life, message), "is early": when < life.due - EARLY_SECONDS})
        way, wait_ms = life.reactions.pop(0) if life.reactions and not is_dead else ("acknowledge", 0)
        named = {"message_id": life.id, "receipt_handle": system.receipt_handle}
        if way == "later":
            answer = client.call("ChangeInvisibleDuration", invisible_duration=ms(wait_ms), **named)
        elif way == "give up":
            attempts = dict.fromkeys(("delivery_attempt", "max_delivery_attempts"), system.delivery_attempt)
            answer = client.call("ForwardMessageToDeadLetterQueue", **attempts, **named)
        else:
            answer = client.call("AckMessage", entries=[named])
        life.seen.append({"event": way, "code": answer.status.code})
        self.wait(life, earlier + wait_ms / 1_000, answer.status.code == OK and way != "acknowledge")


def overlook(theirs: Seen, ours: Seen) -> None:
    """Removes the accepted differences."""
    if "body" not in ours:
        return
    both = [theirs, ours]
    lives.drop_common(theirs, ours)
    drop("grpc-copied-fields", [theirs], "TRACE_CONTEXT", "__SHARDINGKEY", "__transactionId__")
    drop("grpc-more-fields", [ours], "invisible_duration", "dead_letter_queue")
    drop("grpc-store-host", both, "store_host")
    if ours["event"] == "dead":
        drop("grpc-letter", both, "delivery_attempt", "message_type")


MODEL = lives.Model(draw, Play, overlook)
