"""What the Python programs for AMQP 1.0 and STOMP share: scenarios by name, their scenes, and pika beside them.

`suite.py` describes the arguments and the output of such a program.
"""

import itertools
import os
import sys
import traceback
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import cached_property
from pathlib import Path
from typing import Any

import pika

from harness.lab import expect, until

PATIENCE_SECONDS = 10.0
SILENCE_SECONDS = 0.3
# Scenes begin at different nodes, also in different processes.
TURNS = itertools.count(os.getpid())


class Scene:
    """The names and the connections of one scenario. Its connections go to the nodes in turn."""

    def __init__(self, title: str, cleanup: ExitStack) -> None:
        self.cleanup, self.turns = cleanup, itertools.count(next(TURNS))
        # A name that no other scenario uses.
        self.name = f"{title}-{uuid.uuid4().hex[:8]}"

    def port(self, ports: str = "") -> int:
        """The port of the next node."""
        choices = (ports or sys.argv[1]).split(",")
        return int(choices[next(self.turns) % len(choices)])

    @cached_property
    def channel(self) -> Any:
        """A channel of pika with confirms."""
        def close() -> None:
            with suppress(pika.exceptions.AMQPError):
                connection.close()

        connection = pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", self.port(os.environ["AMQP_PORTS"])))
        self.cleanup.callback(close)
        channel = connection.channel()
        channel.confirm_delivery()
        return channel

    def declare(self, suffix: str = "", arguments: dict[str, Any] | None = None) -> str:
        """Declares a durable queue with pika, and returns its name."""
        self.channel.queue_declare(self.name + suffix, durable=True, arguments=arguments)
        return self.name + suffix

    def dead_letters(self) -> dict[str, Any]:
        """Declares the queue with the suffix `-dead`, and returns the arguments that send dead letters there."""
        return {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": self.declare("-dead")}

    def get(self, suffix: str = "") -> tuple[Any, Any, bytes]:
        """Takes a message with pika. Returns its method, its properties and its body."""
        def probe() -> Any:
            found = self.channel.basic_get(self.name + suffix, auto_ack=True)
            return found[0] and found

        method, properties, body = until(f"a message for pika in {self.name}{suffix}", probe, PATIENCE_SECONDS)
        return method, properties, body


def expect_some(what: str, found: dict[str, Any], wanted: dict[str, Any]) -> None:
    """Compares the wanted keys. None stands for a missing key."""
    for key, value in wanted.items():
        expect(f"{key} of {what}", repr(found.get(key)), repr(value))


def play[S: Scene](cases: dict[str, tuple[Callable[[S], None], Callable[[str, ExitStack], S]]]) -> None:
    """Takes each scenario and what makes its scene by name. Runs those that the arguments name, or all."""
    def line(name: str) -> str:
        (check, new_scene), failure = cases[name], ""
        try:
            with ExitStack() as cleanup:
                check(new_scene(name, cleanup))
        except Exception as error:  # noqa: BLE001
            traceback.print_exc()
            place = next((it for it in traceback.extract_tb(error.__traceback__) if it.name == check.__name__), None)
            failure = str(error) if isinstance(error, RuntimeError) else f"expected no exception, found {error!r}"
            failure += f" ({Path(place.filename).name}:{place.lineno})" if place else ""
        return f"{name}\t{check.__doc__}\t{' '.join(failure.split())}"

    wanted = sys.argv[2:]
    with ThreadPoolExecutor(6) as pool:
        for text in pool.map(line, [name for name in cases if not wanted or name in wanted or name.partition("-")[0] in wanted]):
            print(text, flush=True)
