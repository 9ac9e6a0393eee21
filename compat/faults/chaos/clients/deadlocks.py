"""Notices a consumer of librdkafka that has deadlocked, so that its reader can go on with a new one.

librdkafka 2.16.0 can deadlock if it drops a broker while it validates an offset there (its issue 5476). Its main thread writes
statistics whatever the brokers do, so only such a deadlock stops them. A consumer that stalls with statistics still fails the run.
"""

import sys
import time
from typing import Any

from faults.chaos.clients.worker import Worker

STATISTICS_SECONDS = 5
SILENCE_SECONDS_MAX = 20
# The known race is rare, so more deadlocks in one program have another cause.
DEADLOCKS_MAX = 2
# Closing or freeing a deadlocked consumer would never return.
_deadlocked: list[Any] = []


class Watchdog:
    """Watches one consumer, which has to be made with `settings`."""

    def __init__(self, worker: Worker, reader: str) -> None:
        self._worker = worker
        self._reader = reader
        self._heard = time.monotonic()
        self.settings = {"statistics.interval.ms": STATISTICS_SECONDS * 1000, "stats_cb": self._keep}

    def _keep(self, statistics: str) -> None:
        """If the reader stalls, its last statistics show the state of each connection and partition."""
        self._heard = time.monotonic()
        (self._worker.options.history.parent / f"{self._reader}.json").write_text(statistics)

    def gives_up(self, consumer: Any) -> bool:
        """Whether the consumer has deadlocked. If so, it must not be used or closed any more."""
        if time.monotonic() - self._heard <= SILENCE_SECONDS_MAX:
            return False

        _deadlocked.append(consumer)
        self._worker.history.text("client", "deadlock", self._reader)
        print(f"librdkafka has deadlocked in {self._reader}; a new consumer continues", file=sys.stderr, flush=True)
        if len(_deadlocked) > DEADLOCKS_MAX:
            self._worker.problem(f"librdkafka has deadlocked {len(_deadlocked)} times")
        return True

    def explains_a_hung_call(self, consumer: Any) -> bool:
        """Whether a consumer whose call never returned has deadlocked. Its records are dropped, so it is of no use afterwards."""
        ends = time.monotonic() + 2 * SILENCE_SECONDS_MAX
        while time.monotonic() < ends:
            consumer.consume(1000, 0.2)
            if self.gives_up(consumer):
                return True
        return False
