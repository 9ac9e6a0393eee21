"""The adapter for clients that run in a helper program (Go, Java, Rust, Node) and exchange lines of JSON with it.

Owns: starting the helper, calls and their answers, and objects for its group members and producers. Does not: know any
client. Each client has a helper program, and a subclass that says how to start it and how the client differs.

The protocol. The helper gets HOST:PORT as its last argument, or several of them with commas between. Each line on its
standard input is a call `{"id": 7, "op": "read", "topic": "t", ...}`. It answers each call on standard output, in any
order, with `{"id": 7, "result": ...}` or `{"id": 7, "error": {"code": "UNKNOWN_TOPIC_OR_PARTITION", "text": "..."}}`.
The code is the protocol's name of the error, or the client's own name if it has no other. Events of group members
come between the answers. Standard error is the log. The helper ends when its input ends.

Bytes are base64 or null. A record to write is `{"k", "v", "t", "h"}`: key, value, timestamp in ms or null, headers as
`[[name, value], ...]`. A record that was read also has `topic`, `p` (partition) and `o` (offset). A place is `[topic,
partition]`. An argument that is not given is null or absent. The helper raises its client's own size limits to 10 MB,
so that the broker decides what is too large.

| op | arguments | result |
|---|---|---|
| `version` | | the client's version as its users know it |
| `reconnect` | | replaces its admin client; only if `reconnects` is set |
| `create_topic` | topic, partitions, replicas, configs `{key: value}` | |
| `partition_counts` | | `{topic: partitions}` |
| `add_partitions` | topic, count (the new total) | |
| `topic_config` / `set_topic_config` | topic, key (, value) | the value / |
| `delete_topic` | topic | |
| `produce` | topic, partition (null: the client's choice), codec, idempotent, records | |
| `open_producer` | topic | a number for `send`; idempotent, partition 0, stays open during a restart of the broker |
| `send` | producer, records | once all are acknowledged |
| `close_producer` | producer | |
| `open_pump` | topic | a number; keeps writing to partition 0, see `flows.adapter.Pump` |
| `pump_acknowledged` | pump | how many records are acknowledged so far |
| `stop_pump` | pump | how many were written, once all are acknowledged |
| `txn_open` | name, group, topic | a number; see `flows.adapter.Transactional` |
| `txn_begin` / `txn_close` | producer | |
| `txn_send` | producer, topic, records | once all are acknowledged |
| `txn_consume` | producer, count | the records |
| `txn_end` | producer, commit | |
| `read` | topic, count, offset or time | records of partition 0 by assignment, up to `count` or the end |
| `write_lines` | topic, path, codec | writes each line of the file as a value, partition 0 |
| `read_lines` | topic, count, path | writes the values to the file, one per line |
| `ends` | topic | `[first, last]` offset of partition 0 |
| `offset_at` | topic, time | the first offset at or after the time, or null |
| `delete_records` | topic, offset | |
| `log_size` | topic | bytes of partition 0 on disk |
| `member` | group, topics, assignor (`eager`, `cooperative`, `broker` for KIP-848, or null), instance, reset, session, heartbeat (ms), rack, client_id, isolation | a number |
| `pause` / `resume` | member | when it has stopped or started reading |
| `leave` | member | when it has left the group (static members: when it is closed) |
| `group_read` | group, topic, count | exactly `count` records, committed; the member has left |
| `groups` | | names of all groups |
| `group_state` | group | `[state, members]`, e.g. `["Stable", 2]` |
| `group_offsets` | group | `[[topic, partition, offset], ...]` |
| `reset_group` | group, topic, offsets `[[partition, offset], ...]` | |
| `delete_group` | group | |
| `fenced` | group, topic | fails with the error of the replaced member; only if `member` has no static members |
| `unknown_topic` | topic | `{call: code or null}` for each kind of call |

Events: `{"event": "records", "member": 3, "records": [...]}`, `{"event": "assigned", "member": 3, "assigned":
[place, ...]}` with all partitions it holds now, `{"event": "error", "member": 3, "code": "..."}` for the error that
ended it. A member sends `assigned` at each rebalance it notices, even if nothing has changed. If its committed offset is
missing or out of range, it starts at its `reset`, `earliest` or `latest`. It reports records before it commits them. It
commits soon, and at the latest when it loses a partition or leaves.
"""

import base64
import functools
import json
import subprocess
import sys
import threading

from clients.kafka.flows.adapter import (
    CALL_SECONDS_MAX, HEARTBEAT_MS, PUMP_SECONDS_MAX, SESSION_MS, Adapter, Calls, ClientError, Member, Pump,
    Transactional,
)
from clients.kafka.flows.records import Got


def text(raw):
    """Bytes for the helper."""
    return None if raw is None else base64.b64encode(raw).decode()


def raw(given):
    """Bytes from the helper."""
    return None if given is None else base64.b64decode(given)


def record_in(record):
    """A record for the helper."""
    return {"k": text(record.key), "v": text(record.value), "t": record.timestamp,
            "h": [[name, text(value)] for name, value in record.headers]}


def records_in(records):
    """Records for the helper."""
    return [record_in(record) for record in records]


def record_out(given):
    """A record from the helper."""
    return Got(given["topic"], given["p"], given["o"], given["t"], raw(given["k"]), raw(given["v"]),
               tuple((name, raw(value)) for name, value in given["h"]))


class BridgeMember(Member):
    """A group member in the helper; its records arrive as events."""

    def __init__(self, adapter, **call):
        super().__init__()
        self.adapter = adapter
        self.number = adapter.call("member", heartbeat=HEARTBEAT_MS, **call)
        adapter.follow(self.number, self)

    def event(self, event):
        """Takes an event of this member."""
        if event["event"] == "records":
            self.records.extend(record_out(record) for record in event["records"])
        elif event["event"] == "assigned":
            self.told({tuple(place) for place in event["assigned"]})
        else:
            self.error = event["code"]

    def pause(self):
        self.adapter.call("pause", member=self.number)

    def resume(self):
        self.adapter.call("resume", member=self.number)

    def close(self):
        self.adapter.call("leave", member=self.number)
        self.assigned = set()


class BridgeProducer:
    """A producer in the helper."""

    def __init__(self, adapter, topic):
        self.adapter = adapter
        self.number = adapter.call("open_producer", topic=topic)

    def send(self, records):
        """Writes records and waits for their acknowledgement."""
        self.adapter.call("send", producer=self.number, records=records_in(records))

    def close(self):
        """Closes it."""
        self.adapter.call("close_producer", producer=self.number)


class BridgeTransactional(Transactional):
    """A transactional producer in the helper."""

    def __init__(self, adapter, name, group, source):
        self.call = functools.partial(adapter.call, producer=adapter.call("txn_open", name=name, group=group, topic=source))

    def begin(self):
        self.call("txn_begin")

    def send(self, topic, records):
        self.call("txn_send", topic=topic, records=records_in(records))

    def consume(self, count):
        return [record_out(given) for given in self.call("txn_consume", count=count)]

    def end(self, commit):
        self.call("txn_end", commit=commit)

    def close(self):
        self.call("txn_close")


class BridgePump(Pump):
    """A pump in the helper."""

    def __init__(self, adapter, topic):
        self.adapter = adapter
        self.number = adapter.call("open_pump", topic=topic)

    @property
    def acknowledged(self):
        """How many records are acknowledged so far."""
        return self.adapter.call("pump_acknowledged", pump=self.number)

    def stop(self):
        return self.adapter.call("stop_pump", seconds=PUMP_SECONDS_MAX, pump=self.number)


class BridgeAdapter(Adapter):
    """One helper process for all flows."""

    # The command that starts the helper, without HOST:PORT.
    command = ()
    eager = "eager"
    cooperative = "cooperative"
    # For the lines of the large text.
    lines_codec = "lz4"
    # Without them, the helper implements `fenced` itself.
    has_static_members = True
    # Whether its admin client keeps a dead node or a former coordinator, so that it must be replaced.
    reconnects = False

    def __init__(self, bootstrap, work):
        super().__init__(bootstrap, work)
        self.calls = Calls()
        self.members = {}
        self.early = []
        self.ended = None
        self.lock = threading.Lock()
        self.writing = threading.Lock()
        self.process = subprocess.Popen(
            [*map(str, self.command), bootstrap], stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=sys.stderr,
        )
        threading.Thread(target=self._listen, daemon=True).start()

    def _listen(self):
        for line in self.process.stdout:
            said = json.loads(line)
            if "id" in said:
                self.calls.answer(said["id"], said)
                continue
            with self.lock:
                member = self.members.get(said["member"])
                if member is None:
                    self.early.append(said)
                else:
                    member.event(said)
        # The helper has ended, so waiting calls must fail now and not at their deadline.
        self.ended = f"the helper of {self.name} ended with code {self.process.wait()}"
        self.calls.end({"error": {"code": "HELPER_ENDED", "text": self.ended}})
        with self.lock:
            for member in self.members.values():
                member.error = member.error or "HELPER_ENDED"

    def follow(self, number, member):
        """Passes events to this member, first those that came before it was known."""
        with self.lock:
            self.members[number] = member
            for said in [said for said in self.early if said["member"] == number]:
                member.event(said)

    def call(self, op, seconds=CALL_SECONDS_MAX, **arguments):
        """Calls the helper and waits for the answer."""
        number = self.calls.begin()
        line = json.dumps({"id": number, "op": op, **arguments}).encode() + b"\n"
        try:
            with self.writing:
                self.process.stdin.write(line)
                self.process.stdin.flush()
        except OSError as error:
            raise ClientError("HELPER_ENDED", self.ended or str(error)) from error
        said = self.calls.wait(number, seconds)
        if "error" in said:
            raise ClientError(said["error"]["code"], said["error"]["text"])
        return said.get("result")

    def version(self):
        return self.call("version")

    def close(self):
        self.process.stdin.close()
        self.process.wait(CALL_SECONDS_MAX)

    def reconnect(self):
        if self.reconnects:
            self.call("reconnect")

    # Topics.
    def create_topic(self, topic, partitions=1, configs=None):
        self.call("create_topic", topic=topic, partitions=partitions, replicas=self.replicas, configs=configs or {})

    def partition_counts(self):
        return self.call("partition_counts")

    def add_partitions(self, topic, count):
        """Adds partitions, so that the topic has `count`."""
        self.call("add_partitions", topic=topic, count=count)

    def topic_config(self, topic, key):
        """The value of a topic configuration."""
        return self.call("topic_config", topic=topic, key=key)

    def set_topic_config(self, topic, key, value):
        """Changes a topic configuration."""
        self.call("set_topic_config", topic=topic, key=key, value=value)

    def delete_topic(self, topic):
        """Deletes a topic."""
        self.call("delete_topic", topic=topic)

    # Writing and reading.
    def produce(self, topic, records, partition=0, codec="none", idempotent=False):
        self.call("produce", topic=topic, partition=partition, codec=codec, idempotent=idempotent,
                  records=records_in(records))

    def producer(self, topic):
        return BridgeProducer(self, topic)

    def transactional(self, name, group=None, source=None):
        return BridgeTransactional(self, name, group, source)

    def pump(self, topic):
        return BridgePump(self, topic)

    def read(self, topic, count, offset=None, time_ms=None):
        return [record_out(given) for given in self.call("read", topic=topic, count=count, offset=offset, time=time_ms)]

    def write_lines(self, topic, path):
        self.call("write_lines", seconds=3 * CALL_SECONDS_MAX, topic=topic, path=str(path), codec=self.lines_codec)

    def read_lines(self, topic, count, path):
        self.call("read_lines", topic=topic, count=count, path=str(path))

    # Offsets.
    def ends(self, topic):
        """(first, last) offset of partition 0."""
        return tuple(self.call("ends", topic=topic))

    def offset_at(self, topic, time_ms):
        """The first offset at or after a timestamp, or None."""
        return self.call("offset_at", topic=topic, time=time_ms)

    def delete_records(self, topic, offset):
        """Moves the start of partition 0."""
        self.call("delete_records", topic=topic, offset=offset)

    def log_size(self, topic):
        """Bytes of partition 0 on disk."""
        return self.call("log_size", topic=topic)

    # Groups.
    def member(self, group, topics, assignor=None, instance=None, reset="earliest", session_ms=SESSION_MS,
               rack=None, client_id=None, isolation=None):
        return BridgeMember(self, group=group, topics=topics, assignor=assignor, instance=instance, reset=reset,
                            session=session_ms, rack=rack, client_id=client_id, isolation=isolation)

    def group_read(self, group, topic, count):
        return [record_out(given) for given in self.call("group_read", group=group, topic=topic, count=count)]

    def groups(self):
        """Names of all groups."""
        return set(self.call("groups"))

    def group_state(self, group):
        """(state, number of members)."""
        return tuple(self.call("group_state", group=group))

    def group_offsets(self, group):
        """(topic, partition) -> committed offset."""
        return {(topic, partition): offset for topic, partition, offset in self.call("group_offsets", group=group)}

    def reset_group(self, group, topic, offsets):
        """Sets the committed offsets of an empty group."""
        self.call("reset_group", group=group, topic=topic, offsets=list(offsets.items()))

    def delete_group(self, group):
        """Deletes an empty group."""
        self.call("delete_group", group=group)

    def fenced(self, group, topic):
        if self.has_static_members:
            return super().fenced(group, topic)
        try:
            self.call("fenced", group=group, topic=topic)
        except ClientError as error:
            return error.code
        return None

    # Errors.
    def unknown_topic(self, topic):
        return self.call("unknown_topic", topic=topic)

    def too_large(self, topic, record):
        try:
            self.produce(topic, [record])
        except ClientError as error:
            return error.code
        return None
