"""The harness' own client, which does not depend on the client under test.

It is librdkafka, which its own column of the table checks. Flows use it for what a client under test may lack:
reading a whole partition, deleting records, setting committed offsets, describing a group.
"""

import sys
import time
from contextlib import closing
from typing import NamedTuple, Optional

from clients.kafka.flows.adapter import CALL_SECONDS_MAX, ClientError, TooSlow
from clients.kafka.flows.records import Got

# Errors of a broker that has just started; they pass.
PASSING = ("FENCED_LEADER_EPOCH", "UNKNOWN_LEADER_EPOCH", "NOT_LEADER_FOR_PARTITION", "LEADER_NOT_AVAILABLE",
           "COORDINATOR_LOAD_IN_PROGRESS")
RETRIES = 20
# Errors while a node of a cluster dies and another takes over; they pass too.
PASSING_IN_CLUSTER = (*PASSING, "NOT_COORDINATOR", "COORDINATOR_NOT_AVAILABLE", "NOT_CONTROLLER", "NOT_ENOUGH_REPLICAS",
                      "UNKNOWN_TOPIC_OR_PART", "REQUEST_TIMED_OUT", "_TRANSPORT", "_TIMED_OUT", "_DESTROY_BROKER",
                      "OFFSET_NOT_AVAILABLE")
# A call that librdkafka has queued for a dead node ends only at this timeout.
IMPATIENT = {"socket.timeout.ms": 10_000}


class GroupMember(NamedTuple):
    """A group member as the coordinator describes it."""

    member_id: str
    client_id: str
    instance: Optional[str]
    partitions: int


class Known:
    """A client of one broker, or of a cluster."""

    def __init__(self, bootstrap, replicas=1, is_cluster=False):
        # Imported here, because listing the flows must work without the client.
        import confluent_kafka
        from confluent_kafka import admin

        self._kafka, self._admin_api = confluent_kafka, admin
        self._replicas = replicas
        # What to ask again after. One broker that runs has no reason for such an error.
        self._passing = PASSING_IN_CLUSTER if is_cluster else ()
        self._config = {"bootstrap.servers": bootstrap, "reconnect.backoff.max.ms": 500}
        self._connect()

    def _connect(self):
        """Takes a new admin client. The old one would ask a former coordinator again, or wait for a dead node."""
        self._admin = self._admin_api.AdminClient(self._config | (IMPATIENT if self._passing else {}))

    def _done(self, ask, passing=()):
        """The results of an administration call, which `ask` makes."""
        for tries_left in reversed(range(RETRIES)):
            # Keeps the client alive if another flow replaces it meanwhile.
            _in_use = self._admin
            try:
                return {key: future.result(CALL_SECONDS_MAX) for key, future in ask().items()}
            except self._kafka.KafkaException as error:
                code = error.args[0].name()
                if code not in (*passing, *self._passing) or not tries_left:
                    raise ClientError(code, str(error)) from error
                print(f"the harness' own client asks again: {error}", file=sys.stderr)
                time.sleep(0.5)
                self._connect()
        raise AssertionError("the last try returns or raises")

    def create(self, topic, partitions=1, configs=None):
        """Creates a topic."""
        wanted = self._admin_api.NewTopic(topic, partitions, self._replicas, config=configs or {})
        try:
            self._done(lambda: self._admin.create_topics([wanted]))
        except ClientError as error:
            # The names are new. So an earlier try has created it, whose answer was lost with a node.
            if not self._passing or error.code != "TOPIC_ALREADY_EXISTS":
                raise

    def set(self, topic, key, value):
        """Changes a topic's setting."""
        api = self._admin_api
        entry = api.ConfigEntry(key, value, incremental_operation=api.AlterConfigOpType.SET)
        resource = api.ConfigResource(api.ResourceType.TOPIC, topic, incremental_configs=[entry])
        self._done(lambda: self._admin.incremental_alter_configs([resource]))

    def leader(self, topic):
        """HOST:PORT of the node that leads partition 0."""
        try:
            found = self._admin.list_topics(topic, CALL_SECONDS_MAX)
        except self._kafka.KafkaException as error:
            raise ClientError(error.args[0].name(), str(error)) from error
        partition = found.topics[topic].partitions.get(0)
        if partition is None or partition.leader not in found.brokers:
            raise ClientError("LEADER_NOT_AVAILABLE", topic)
        leader = found.brokers[partition.leader]
        return f"{leader.host}:{leader.port}"

    def ends(self, topic):
        """(first, last) offset of partition 0."""
        specs = self._admin_api.OffsetSpec
        return self._offset(topic, specs.earliest()), self._offset(topic, specs.latest())

    def stable(self, topic):
        """The last stable offset of partition 0."""
        return self._offset(topic, self._admin_api.OffsetSpec.latest(),
                            isolation_level=self._kafka.IsolationLevel.READ_COMMITTED)

    def _offset(self, topic, spec, **options):
        place = self._kafka.TopicPartition(topic, 0)
        for _ in range(RETRIES):
            offset = self._at_leader(topic, lambda: self._admin.list_offsets({place: spec}, **options))[place].offset
            # If the leader dies during the call, librdkafka returns a negative offset and no error.
            if offset >= 0 or not self._passing:
                break
            print(f"the harness' own client asks again: offset {offset} of {topic}", file=sys.stderr)
            self._connect()
        return offset

    def _at_leader(self, topic, ask):
        """The same as `_done`. librdkafka does not look for a new leader or leader epoch for these calls by itself."""
        def refreshed():
            self._admin.list_topics(topic, CALL_SECONDS_MAX)
            return ask()

        return self._done(refreshed, PASSING)

    def delete_records(self, topic, offset):
        """Moves the start of partition 0."""
        self._at_leader(topic, lambda: self._admin.delete_records([self._kafka.TopicPartition(topic, 0, offset)]))

    def commit(self, group, topic, offset):
        """Sets the committed offset of partition 0 for an empty or a new group."""
        wanted = self._kafka.ConsumerGroupTopicPartitions(group, [self._kafka.TopicPartition(topic, 0, offset)])
        for _ in range(RETRIES):
            done = self._done(lambda: self._admin.alter_consumer_group_offsets([wanted]))
            # The call succeeds even if the broker refuses a partition; the error is beside the partition.
            refused = [place.error for answer in done.values() for place in answer.topic_partitions if place.error]
            if not refused:
                return
            if refused[0].name() not in (*PASSING, *self._passing):
                break
            time.sleep(0.5)
            self._connect()
        raise ClientError(refused[0].name(), f"committing {offset} for {group}")

    def committed(self, group, topic):
        """The committed offset of partition 0, once no transaction has one pending."""
        with closing(self._kafka.Consumer({**self._config, "group.id": group})) as consumer:
            return consumer.committed([self._kafka.TopicPartition(topic, 0)], CALL_SECONDS_MAX)[0].offset

    def group_type(self, group):
        """Which protocol the coordinator runs for a group: "classic" or "consumer"."""
        return self._done(lambda: self._admin.describe_consumer_groups([group]))[group].type.name.lower()

    def group(self, group):
        """(state, members sorted by id)."""
        described = self._done(lambda: self._admin.describe_consumer_groups([group]))[group]
        members = [
            GroupMember(one.member_id, one.client_id, one.group_instance_id or None,
                        len(one.assignment.topic_partitions) if one.assignment else 0)
            for one in described.members
        ]
        return described.state.name.capitalize(), sorted(members)

    def write(self, topic, records):
        """Writes records to partition 0, all acknowledged, none twice."""
        failures = []
        producer = self._kafka.Producer({**self._config, "enable.idempotence": True, "linger.ms": 5})
        for record in records:
            producer.produce(topic, record.value, record.key, 0, lambda error, _: error and failures.append(error),
                             timestamp=record.timestamp or 0, headers=list(record.headers) or None)
        left = producer.flush(CALL_SECONDS_MAX)
        if failures:
            raise ClientError(failures[0].name())
        if left:
            raise TooSlow(f"{left} records not acknowledged after {CALL_SECONDS_MAX} s")

    def transactional(self, name):
        """A `Transactional` with this transactional id."""
        from clients.kafka.adapters.confluent_kafka.adapter import ConfluentTransactional

        return ConfluentTransactional(self._config["bootstrap.servers"], name)

    def read(self, topic, isolation="read_committed"):
        """All records that partition 0 holds now; no transaction may be open."""
        first, last = self.ends(topic)
        records, position = [], first
        ends = time.monotonic() + CALL_SECONDS_MAX
        with closing(self._kafka.Consumer({
            **self._config, "group.id": "unused", "enable.auto.commit": False, "auto.offset.reset": "error",
            "fetch.wait.max.ms": 100, "isolation.level": isolation, "enable.partition.eof": True,
        })) as consumer:
            consumer.assign([self._kafka.TopicPartition(topic, 0, first)])
            while position < last:
                if time.monotonic() > ends:
                    raise TooSlow(f"{topic}: read up to {position}, the log ends at {last}")
                for message in consumer.consume(10_000, 0.2):
                    if not message.error():
                        position = message.offset() + 1
                        records.append(Got(
                            topic, 0, message.offset(), message.timestamp()[1], message.key(), message.value(),
                            tuple((name, value) for name, value in message.headers() or ()),
                        ))
                    elif message.error().name() == "_PARTITION_EOF":
                        position = message.offset()
                    else:
                        raise ClientError(message.error().name(), message.error().str())
        return records
