"""What a flow gets: its client, names for its topics, and the checks it reports.

A flow is a generator. It yields where it needs a restart of the broker, and continues after it. Invariant: a check
names a row that this client has; any other check is a bug of the harness and raises.
"""

import copy
import time

from clients.kafka.flows import records, table
from clients.kafka.flows.adapter import ClientError, TooSlow, wait_for
from clients.kafka.flows.known import Known
from harness import brokers


# How long a cluster may need until it answers as before, after one of its nodes has died.
SETTLE_SECONDS_MAX = 60


class Context:
    """One client in one run."""

    def __init__(self, adapter, options, report):
        self.adapter = adapter
        self.client = adapter.name
        # For the harness, which needs no login there.
        self.bootstrap = options["bootstrap"]
        self.prefix = options["prefix"]
        self.broker = options["broker"]
        # How many nodes the broker has. More than one means that any of them may die at any time.
        self.nodes = options["nodes"]
        self.reads_through_restarts = self.nodes == 1 or self.client not in table.NO_FAILOVER
        self.base_ms = options["base_ms"]
        self.words = options["words"]
        self.work = options["work"]
        # Filled at the restart: client -> the topics of its codec flow.
        self.peers = {}
        # Filled at the restart: the address of the broker with thousands of topics.
        self.crowd = None
        # Passed to the other clients at the restart.
        self.shared = {}
        self._report = report
        self._open = options["open"]
        self._known = None
        # Part of the names of a flow that has started again.
        self._attempt = ""

    @property
    def known(self):
        """A known good client, to prepare and to look at topics and groups."""
        if self._known is None:
            self._known = Known(self.bootstrap, self.adapter.replicas, self.nodes > 1)
        return self._known

    def open(self, bootstrap, own):
        """A second adapter of this client, for another broker; its topics there start with `own`."""
        adapter = self._open(bootstrap)
        adapter.own = own
        return adapter

    def own_broker(self, name):
        """A broker for one flow of this client, not started yet. The flow kills it; if it fails to, it ends with the worker."""
        broker = brokers.Broker(self.work / name)
        broker.is_apart = False
        return broker

    def at_leader(self, ask, topic, *more):
        """The result of `ask(HOST:PORT, topic, ...)` from the node that leads partition 0."""
        if self.nodes == 1:
            return ask(self.bootstrap, topic, *more)
        # It may have died, or another node leads by now.
        return self.settled(lambda: ask(self.known.leader(topic), topic, *more))

    def settled(self, look, want=None):
        """What `look()` returns. In a cluster it may take a moment until that is `want`, or until it is no error."""
        if self.nodes == 1:
            return look()
        ends = time.monotonic() + SETTLE_SECONDS_MAX
        while True:
            is_over = time.monotonic() > ends
            try:
                found = look()
                if want in (None, found) or is_over:
                    return found
            except (OSError, ValueError, ClientError):
                if is_over:
                    raise
            time.sleep(0.5)

    def seen_by(self, member):
        """What a member has read.

        In a cluster, a commit can be lost with the coordinator, and the member reads some offsets again. These repeats
        are left out. A record that is in the log twice, or differs the second time, stays.
        """
        read = list(member.records)
        return read if self.nodes == 1 else list(dict.fromkeys(read))

    def read_by(self, member, count, what):
        """Waits until a member has read `count` records, and returns all it has read."""
        try:
            wait_for(lambda: len(self.seen_by(member)) >= count or member.error, what)
        except TooSlow as error:
            raise TooSlow(f"{error}; {len(self.seen_by(member))} of {count} records") from error
        if member.error:
            raise ClientError(member.error, f"while waiting for {what}")
        return self.seen_by(member)

    def afresh(self, attempt):
        """The same context with other names for topics and groups."""
        other = copy.copy(self)
        other._attempt = f"{attempt}."
        return other

    def again(self, kind, name, error):
        """Reports that a "call" or a "flow" is made again after this error."""
        self._report({"event": "again", "kind": kind, "name": name, "detail": f"{type(error).__name__}: {error}"})

    def has(self, row):
        """Whether the table has this row for this client."""
        return table.lacks(self.client, row) is None

    def check(self, row, ok, detail=""):
        """Reports one check; returns whether it passed."""
        if row not in table.ROWS or not self.has(row):
            raise AssertionError(f"a check for {row}, which {self.client} does not have")
        self._report({"event": "check", "row": row, "ok": bool(ok), "detail": "" if ok else detail})
        return bool(ok)

    def equal(self, row, what, got, want):
        """Checks that two plain values are equal."""
        return self.check(row, got == want, f"{what}: {got!r} instead of {want!r}")

    def no_differences(self, row, what, differences):
        """Checks that a comparison yields nothing."""
        differences = list(differences)
        first = "; ".join(str(d[1] if isinstance(d, tuple) else d) for d in differences[:2])
        return self.check(row, not differences, f"{what}: {len(differences)} differences: {first}")

    def topic(self, name):
        """A topic name of this client in this run."""
        return f"{self.prefix}.{self.client}.{self._attempt}{name}"

    def new_topic(self, name):
        """A topic with one partition, created now or on first use, whichever costs less."""
        topic = self.topic(name)
        if self.adapter.creates_topics:
            self.adapter.create_topic(topic)
        return topic

    def corpus(self):
        """The records this client writes in the codec flow."""
        return records.corpus(self.client, self.base_ms)


def numbered(start, count):
    """Small records with their number in key and value."""
    return [
        records.Record(b"key-%06d" % n, b"record number %06d" % n) for n in range(start, start + count)
    ]
