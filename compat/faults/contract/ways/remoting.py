"""The way of RocketMQ's classic protocol, with its Go client behind the bridge of `compat/clients/remoting`.

That client keeps the route to a dead node for 30 seconds, so the guide puts a load balancer before the nodes. Here the adapter
starts the client again at another node.
"""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict
from pathlib import Path
from typing import Any

from clients.remoting import bridge
from faults.contract import logins
from faults.contract.lane import ANSWER_SECONDS, POLL_SECONDS, Adapter

bridge.PATIENCE_SECONDS = ANSWER_SECONDS + 2
SILENCE_SECONDS_MAX = 8


class Classic(Adapter):
    """A producer, a transactional producer that rolls back, and a push consumer."""

    heard = 0.0

    @contextmanager
    def program(self, host: str, listener: bridge.Listener, *kinds: str) -> Iterator[Any]:
        """A program with one client of each kind, which is also the client's name."""
        program = bridge.Bridge("go", Path.home() / f"{self.name}-{kinds[0]}")
        try:
            for kind in kinds:
                name = f"{self.name}-{kind}"
                program.listeners[name] = listener
                settings = bridge.Settings(name, kind, f"{host}:9876", self.name if kind == "push" else name, self.name,
                                           *logins.own())
                program.call("start", name=name, settings=asdict(settings))
            yield program
        finally:
            program.kill()

    def write(self, host: str) -> None:
        with self.program(host, lambda *_: "rollback", "producer", "transactional") as program:
            for message in self.outbox.messages(host):
                drafts = [bridge.Draft(message.body).encoded(self.name)]
                if message.is_forbidden:
                    self.outbox.refused()
                    program.call("send", name=f"{self.name}-transactional", mode="transaction", queue=-1, messages=drafts)
                else:
                    program.call("send", name=f"{self.name}-producer", mode="sync", queue=-1, messages=drafts)
                    self.outbox.acknowledged()

    def consume(self, _step: str, delivery: Any) -> str:
        """The listener of the consumer."""
        self.heard = time.monotonic()
        self.inbox.got(delivery.body, f"{delivery.queue}:{delivery.offset}")
        self.inbox.identified(delivery.body, delivery.id)
        self.inbox.settled(delivery.body)
        return "done"

    def read(self, host: str) -> None:
        with self.program(host, self.consume, "push") as program:
            self.heard = time.monotonic()
            self.inbox.opened()
            while self.inbox.stays(host):
                time.sleep(POLL_SECONDS)
                if self.lane.is_resting:
                    self.heard = time.monotonic()
                if time.monotonic() > self.heard + SILENCE_SECONDS_MAX:
                    raise TimeoutError("nothing arrives")
            program.call("stop", name=f"{self.name}-push")
