"""The interface through which the flows use every client, however different the clients are.

Owns: the interface, the errors it raises, waiting with a deadline, and the thread that polls a group member of a
client that is a library. Does not: know any client, or decide what is green.
"""

import queue
import threading
import time
import traceback
from typing import Protocol

from clients.kafka.flows.records import Got, Record

CALL_SECONDS_MAX = 120
# For a member, a rebalance or a rejoin: several heartbeats and a fetch, on a busy machine.
WAIT_SECONDS_MAX = 120
SESSION_MS = 6000
HEARTBEAT_MS = 500
# In place of an assignor: the member speaks the protocol of KIP-848, in which the broker assigns partitions.
BY_BROKER = "broker"
# A pump may wait for two starts of the broker on a busy machine.
PUMP_SECONDS_MAX = 120
PUMP_BURST_RECORDS = 10
PUMP_PAUSE_SECONDS, PUMP_HURRY_SECONDS = 0.2, 0.005
# Set around a restart of the broker: pumps then write as fast as they can, so that requests are in flight.
HURRY = threading.Event()


class ClientError(Exception):
    """An error that a client showed its user, by its name in the protocol."""

    def __init__(self, code, text=""):
        super().__init__(f"{code} {text}".strip())
        self.code = code


class TooSlow(Exception):
    """A wait passed its deadline."""


def wait_for(condition, what, seconds=WAIT_SECONDS_MAX):
    """Waits until `condition()` is true."""
    ends = time.monotonic() + seconds
    pause = 0.02
    while not condition():
        if time.monotonic() > ends:
            raise TooSlow(f"{what}: not after {seconds} s")
        time.sleep(pause)
        # Many conditions ask the broker or start a program.
        pause = min(pause * 1.2, 0.5)


class Member:
    """One member of a consumer group. It reads in the background until it is closed.

    `records` grows, `assigned` is the set of (topic, partition) it holds, `error` is the protocol's name of the
    error that ended it. The member commits what it has put into `records` soon, and at the latest when it gives up a
    partition or leaves.

    `history` has every value of `assigned`. Setting `assigned` adds an entry only if the set has changed; `told`
    always adds one. A client with a rebalance callback calls `told` there, so rebalances that change nothing are
    counted too.
    """

    def __init__(self):
        self.records = []
        self.history = [frozenset()]
        self.error = None

    @property
    def assigned(self):
        """The partitions it holds now."""
        return set(self.history[-1])

    @assigned.setter
    def assigned(self, places):
        if frozenset(places) != self.history[-1]:
            self.told(places)

    def told(self, places):
        """Records what the client holds after a rebalance."""
        self.history.append(frozenset(places))

    def pause(self):
        """Reads no more records but stays in the group.

        It pauses all its partitions and goes on polling. If the client has no pause, its user stops taking records
        while the client sends heartbeats in the background.
        """
        raise NotImplementedError

    def resume(self):
        """Reads again after `pause`."""
        raise NotImplementedError

    def close(self):
        """Leaves the group."""
        raise NotImplementedError


class PolledMember(Member):
    """A member whose client is a library that has to be polled; one thread makes all calls."""

    def __init__(self):
        super().__init__()
        self._closing = threading.Event()
        self._hold_wanted = self._held = False
        self._thread = threading.Thread(target=self._run, daemon=True)

    def begin(self):
        """Starts polling; returns itself."""
        self._thread.start()
        return self

    def open(self):
        """Creates the consumer and subscribes."""
        raise NotImplementedError

    def poll(self):
        """Polls once, at most 100 ms; appends to `records`, updates `assigned`, commits what it read."""
        raise NotImplementedError

    def hold(self, on):
        """Pauses or resumes all its partitions; called between two polls."""
        raise NotImplementedError

    def leave(self):
        """Closes the consumer."""
        raise NotImplementedError

    def code_of(self, error):
        """The protocol's name for an exception of this client."""
        raise NotImplementedError

    def _run(self):
        try:
            self.open()
            held = False
            while not self._closing.is_set():
                if self._hold_wanted != held:
                    held = not held
                    self.hold(held)
                    self._held = held
                self.poll()
        except Exception as error:  # whatever a client raises is its answer
            self.error = self.code_of(error)
        try:
            self.leave()
        except Exception as error:
            self.error = self.error or self.code_of(error)

    def _want_hold(self, on):
        self._hold_wanted = on
        wait_for(lambda: self._held == on or self.error, "pausing" if on else "resuming")

    def pause(self):
        self._want_hold(True)

    def resume(self):
        self._want_hold(False)

    def close(self):
        self._closing.set()
        self._thread.join(CALL_SECONDS_MAX)
        if self._thread.is_alive():
            raise TooSlow(f"leaving the group took more than {CALL_SECONDS_MAX} s")


class Pump:
    """An idempotent producer that keeps writing `numbered(0, ...)` to partition 0 and does not wait for
    acknowledgements.

    Its batches are small, so that it sends many requests, and up to five of them are in flight, as far as the client
    allows. It retries through restarts of the broker for up to PUMP_SECONDS_MAX.
    """

    # The error that ended it early.
    failure = None

    def abandon(self):
        """Stops writing and only logs an error."""
        try:
            self.stop()
        except Exception:
            traceback.print_exc()

    def stop(self):
        """Stops writing, waits for all acknowledgements and closes; returns how many records were written.

        Raises ClientError if the broker refused a record or the client gave up on one.
        """
        raise NotImplementedError


class PutPump(Pump):
    """A pump whose client has a call that takes one record and returns before the acknowledgement."""

    def __init__(self):
        self.sent = 0
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def begin(self):
        """Starts writing; returns itself."""
        self._thread.start()
        return self

    def put(self, number):
        """Gives record `numbered(number, 1)[0]` to the client; may wait for room in its buffer."""
        raise NotImplementedError

    def finish(self):
        """Waits until everything is acknowledged, and closes; raises ClientError."""
        raise NotImplementedError

    def _run(self):
        try:
            while not self._stopping.wait(PUMP_HURRY_SECONDS if HURRY.is_set() else PUMP_PAUSE_SECONDS):
                for _ in range(PUMP_BURST_RECORDS):
                    self.put(self.sent)
                    self.sent += 1
        except Exception as error:  # whatever a client raises is its answer
            self.failure = error

    def stop(self):
        self._stopping.set()
        self._thread.join(PUMP_SECONDS_MAX)
        if self._thread.is_alive():
            raise TooSlow(f"handing over a record took more than {PUMP_SECONDS_MAX} s")
        if self.failure is not None:
            raise self.failure
        self.finish()
        return self.sent


class Transactional(Protocol):
    """A producer with a transactional id. Every method raises ClientError."""

    def begin(self) -> None:
        """Begins a transaction."""

    def send(self, topic: str, records: list[Record]) -> None:
        """Writes records to partition 0 and waits until they are acknowledged."""

    def consume(self, count: int) -> list[Got]:
        """Reads `count` records as a member of its group, and adds the offset after them to the transaction."""

    def end(self, commit: bool) -> None:
        """Commits or aborts the transaction."""

    def close(self) -> None:
        """Closes the producer, and leaves the group."""


class Adapter:
    """One client. It leaves out the methods that the client cannot have; `flows.table` lists the rows this makes n/a."""

    name = ""
    # How many flows may run at once: more for clients that mostly wait for processes to start.
    parallel = 1
    # Whether creating a topic is cheap; if not, flows let the broker create topics on first use.
    creates_topics = True
    # To how many topics the flows write in one transaction.
    transaction_topics = 2
    # Eager and cooperative assignor, by the client's own names.
    eager = None
    cooperative = None
    fenced_code = "FENCED_INSTANCE_ID"
    # Part of its error message for damaged records in {topic} from {offset} on.
    damaged_says = "CORRUPT_MESSAGE"
    # Prefix of this client's topics in this run, and how many replicas it asks for (-1: the cluster decides); set by
    # the worker.
    own = ""
    replicas = 1

    def __init__(self, bootstrap, work):
        self.bootstrap = bootstrap
        self.work = work

    @property
    def replicas_named(self):
        """The same for a client that cannot leave the number to the cluster."""
        return 3 if self.replicas < 0 else self.replicas

    def in_order(self, idempotent):
        """The setting that a producer needs to keep its order when it retries, by the name in Java and librdkafka.

        Without idempotence, a batch can overtake an earlier one that failed in a failover. Against a single node the
        producer keeps its default, so that the order of pipelined requests is checked too.
        """
        return {"max.in.flight.requests.per.connection": 1} if "," in self.bootstrap and not idempotent else {}

    def version(self):
        """The client's version as its users know it."""
        raise NotImplementedError

    def close(self):
        """Closes what is still open."""

    def reconnect(self):
        """Replaces the parts of the client that do not recover from the death of a node."""

    # Topics.
    def create_topic(self, topic, partitions=1, configs=None):
        """Creates a topic; raises ClientError."""
        raise NotImplementedError

    def partition_counts(self):
        """Topics (at least this client's own): name -> number of partitions."""
        raise NotImplementedError

    def partitions(self, topic, count):
        """Creates `count` partitions for the members of a group; returns their topics."""
        self.create_topic(topic, count)
        return [topic]

    # Writing and reading.
    def produce(self, topic, records, partition=0, codec="none", idempotent=False):
        """Writes records in order and waits until all are acknowledged; with partition None the client chooses."""
        raise NotImplementedError

    def spread(self, topics, records):
        """Writes records over all partitions of the topics."""
        self.produce(topics[0], records, partition=None)

    def read(self, topic, count, offset=None, time_ms=None):
        """Reads partition 0 by assignment from an offset or a time (default: the start), at most `count`."""
        raise NotImplementedError

    def read_all(self, topics, count_each):
        """Reads several one-partition topics from the start; topic -> records."""
        return {topic: self.read(topic, count_each) for topic in topics}

    def readable(self, records):
        """These records, written by others, as this client shows them; None if it cannot read them at all."""
        return records

    def producer(self, topic):
        """An open producer with `send(records)` (waits for the acknowledgement) and `close()`."""
        raise NotImplementedError

    def write_lines(self, topic, path):
        """Writes each line of a file as a record, with a codec."""
        raise NotImplementedError

    def read_lines(self, topic, count, path):
        """Reads `count` records from the start into a file, one per line."""
        raise NotImplementedError

    def pump(self, topic):
        """A running `Pump` that writes to partition 0 of the topic."""
        raise NotImplementedError

    def transactional(self, name, group=None, source=None):
        """A `Transactional` with the transactional id `name`. With a group, it consumes the topic `source`."""
        raise NotImplementedError

    # Groups.
    def member(self, group, topics, assignor=None, instance=None, reset="earliest", session_ms=SESSION_MS,
               rack=None, client_id=None, isolation=None):
        """A new member of the group.

        `instance` is its group.instance.id; a member with one does not leave the group when it closes. `reset`,
        "earliest" or "latest", is where it starts if its committed offset is missing or out of range. `rack` is its
        client.rack, `client_id` its client.id, `isolation` its isolation.level. The flows do not pass what a client
        lacks according to `flows.table`.
        """
        raise NotImplementedError

    def group_read(self, group, topic, count):
        """Joins, reads exactly `count` records, commits, leaves."""
        raise NotImplementedError

    def fenced(self, group, topic):
        """Lets a second static member replace the first; returns the error code that ends the first."""
        first = self.member(group, [topic], instance="the-one")
        try:
            wait_for(lambda: first.assigned or first.error, "the first static member")
            second = self.member(group, [topic], instance="the-one")
            try:
                wait_for(lambda: first.error, "the fenced member's error")
                wait_for(lambda: second.assigned, "the second static member's partitions")
            finally:
                second.close()
        finally:
            first.close()
        return first.error

    # Errors.
    def bad_topic(self, topic):
        """The error code the client shows for a topic name that is not allowed."""
        try:
            self.create_topic(topic)
        except ClientError as error:
            return error.code
        return None

    def unknown_topic(self, topic):
        """The error codes the client shows for a topic that does not exist, one for each kind of call."""
        raise NotImplementedError

    def too_large(self, topic, record):
        """The error code the client shows for a record that is too large for the broker."""
        raise NotImplementedError


class Calls:
    """Matches answers to numbered calls, for clients that run in another process."""

    def __init__(self):
        self._waiting = {}
        self._next = 0
        self._lock = threading.Lock()

    def begin(self):
        """Registers a new call; returns its number."""
        with self._lock:
            self._next += 1
            self._waiting[self._next] = queue.Queue()
            return self._next

    def answer(self, number, value):
        """Passes an answer to its caller."""
        with self._lock:
            waiting = self._waiting.get(number)
        if waiting is not None:
            waiting.put(value)

    def end(self, value):
        """Answers every waiting call with `value`; the helper has ended."""
        with self._lock:
            waiting = list(self._waiting.values())
        for each in waiting:
            each.put(value)

    def wait(self, number, seconds):
        """Waits for the answer."""
        try:
            return self._waiting[number].get(timeout=seconds)
        except queue.Empty as error:
            raise TooSlow(f"no answer after {seconds} s") from error
        finally:
            with self._lock:
                del self._waiting[number]
