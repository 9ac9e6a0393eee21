"""Every way in, with what it promises. It imports no client.

`cargo xtask tidy` demands that this file names every protocol and every internal topic.
"""

from typing import NamedTuple

# A way has two lanes, each with a writer, a reader and a topic of its own. The reader of the second is away during an event.
LIVE, WAITING = "live", "waiting"
LANES = (LIVE, WAITING)
# Where a way keeps its messages: in a topic, in the topic of a queue or of a JetStream stream, or in an internal topic only.
TOPIC, QUEUE, STREAM, INTERNAL = "topic", "queue", "stream", "internal"

OFFSETS = "__consumer_offsets"
TRANSACTIONS = "__transaction_state"
SHARES = "__share_group_state"
SESSIONS = "__mqtt_state"
ACTORS = "__actors"
JETSTREAM = "__jetstream"
NOTICES = "__notify"
SCHEMAS = "__schemas"
INTERNAL_TOPICS = (OFFSETS, TRANSACTIONS, SHARES, SESSIONS, ACTORS, JETSTREAM, NOTICES, SCHEMAS)
AMQP_DROPS, MQTT_DROPS = "walser_amqp_dropped_total", "walser_mqtt_dropped_total"
SHARE_DROPS = "walser_group_dropped_total"
# Users whose names begin so have only a password hash of RabbitMQ.
IMPORTED = "imported-"


class Way(NamedTuple):
    """Every way promises at least once."""

    name: str
    protocol: str
    client: str
    # MODULE.CLASS in this folder.
    adapter: str
    # What it sends that must never be delivered.
    forbidden: str
    store: str = TOPIC
    # The internal topics with its readers' progress, and those with its messages.
    progress_in: tuple[str, ...] = ()
    messages_in: tuple[str, ...] = ()
    is_once: bool = False
    is_ordered: bool = False
    # The protocol does not confirm a settlement, and the broker has stored it after so long. 0 if it is confirmed.
    settle_seconds: float = 0
    has_lifetime: bool = False
    # The metric that counts its dropped messages.
    drops: str = ""
    # Whether its protocol lets the broker hold a writer back.
    can_wait: bool = False
    # Whether it is only another way to log in or to administer. Such a way takes part in the events of rights only.
    needs_logins: bool = False
    # What the names of its users begin with.
    user_prefix: str = ""

    def lane(self, lane: str) -> str:
        """The name of a lane, which is also that of its topic and its group."""
        return f"{self.name}-{lane}"

    def topics(self, lanes: tuple[str, ...] = LANES) -> list[str]:
        """The topics that its writers write to."""
        return [] if self.store == INTERNAL else [self.lane(it) for it in lanes]


def _mqtt(name: str, adapter: str, progress_in: tuple[str, ...] = (SESSIONS,)) -> Way:
    return Way(name, "mqtt", "Paho", adapter, "too large", progress_in=progress_in, settle_seconds=3, has_lifetime=True,
               drops=MQTT_DROPS, can_wait=True)


def _queue(name: str, protocol: str, client: str, adapter: str, forbidden: str) -> Way:
    return Way(name, protocol, client, adapter, forbidden, QUEUE, (SHARES,), is_ordered=True, settle_seconds=3,
               has_lifetime=True, drops=AMQP_DROPS, can_wait=True)


WAYS = {it.name: it for it in [
    Way("kafka-group", "kafka", "librdkafka", "kafka.Group", "too large", progress_in=(OFFSETS,), is_ordered=True),
    Way("kafka-transaction", "kafka", "librdkafka", "kafka.Transaction", "aborted", progress_in=(OFFSETS,),
        messages_in=(TRANSACTIONS,), is_once=True, is_ordered=True),
    Way("share-group", "kafka", "librdkafka", "kafka.Share", "too large", progress_in=(SHARES, OFFSETS), drops=SHARE_DROPS),
    Way("http", "http", "http.client", "web.Records", "too large", is_once=True, is_ordered=True),
    Way("rocketmq", "rocketmq", "RocketMQ for Python", "rocket.Grpc", "rolled back", progress_in=(SHARES, OFFSETS),
        drops=SHARE_DROPS),
    # The client stores its offsets after 10 seconds, and then every 5.
    Way("remoting", "rocketmq-remoting", "RocketMQ for Go", "remoting.Classic", "rolled back", progress_in=(OFFSETS,),
        settle_seconds=18),
    _mqtt("mqtt-qos1", "mqtt.AtLeastOnce")._replace(is_ordered=True),
    _mqtt("mqtt-qos2", "mqtt.ExactlyOnce")._replace(is_ordered=True, is_once=True, messages_in=(SESSIONS,)),
    _mqtt("mqtt-share", "mqtt.Shared", (SESSIONS, SHARES, OFFSETS)),
    _mqtt("retained", "mqtt.Retained")._replace(settle_seconds=0, messages_in=(SESSIONS,)),
    _queue("amqp091", "amqp", "pika", "queues.Amqp", "rolled back"),
    _queue("amqp-commit", "amqp", "pika", "queues.Commit", "in a refused commit")._replace(messages_in=(TRANSACTIONS,)),
    _queue("amqp-stream", "amqp", "pika", "queues.Stream", "rolled back")._replace(progress_in=(), has_lifetime=False, drops=""),
    _queue("imported-hash", "amqp", "pika", "queues.Amqp", "rolled back")._replace(needs_logins=True, user_prefix=IMPORTED),
    _queue("management", "amqp-management", "http.client", "web.Management", "too large")._replace(needs_logins=True),
    _queue("amqp10", "amqp", "Proton", "proton.Amqp10", "too large"),
    _queue("stomp", "stomp", "stomp.py", "stomp.Stomp", "aborted"),
    Way("stored-event", "nats", "nats-py", "subjects.Stored", "too large", is_once=True, is_ordered=True),
    Way("actor", "nats", "nats-py", "subjects.Actor", "state too large", INTERNAL, messages_in=(ACTORS,), is_once=True,
        is_ordered=True),
    Way("jetstream", "nats", "nats-py", "jetstream.Pull", "too large", STREAM, (JETSTREAM,), is_once=True, is_ordered=True),
    Way("notice", "http", "http.client", "web.Notice", "cancelled, or not due", INTERNAL, messages_in=(NOTICES,), is_once=True),
    Way("schema", "http", "http.client", "web.Schema", "invalid", INTERNAL, messages_in=(SCHEMAS,), is_once=True),
    Way("delayed", "kafka", "librdkafka", "kafka.Delayed", "not due", progress_in=(OFFSETS,), is_once=True),
    Way("dead-letter", "kafka", "librdkafka", "kafka.DeadLetter", "accepted", progress_in=(SHARES, OFFSETS)),
    Way("queue-letter", "amqp", "pika", "queues.DeadLetter", "rolled back", QUEUE, (SHARES,), settle_seconds=3, can_wait=True),
]}
# For the high rate of chaos. One of its messages is many records.
BULK = Way("bulk", "kafka", "librdkafka", "kafka.Bulk", "too large", progress_in=(OFFSETS,), is_ordered=True)

# The protocol of `examples/lines`, which only that program serves.
LINES, LINES_PORT = Way("lines", "lines", "a socket", "lines.Lines", "too large", progress_in=(OFFSETS,), is_ordered=True), 7000


class Crew(NamedTuple):
    """A kind of consumers that compete for messages, and the way whose cell has their verdict. `crew.py` has their clients."""

    kind: str
    way: str

    @property
    def jobs(self) -> str:
        """The name of their topic, queue and group."""
        return f"jobs-{self.kind}"


CREWS = {it.kind: it for it in [
    *(Crew(way, way) for way in ("share-group", "mqtt-share", "amqp091", "amqp10", "stomp", "jetstream")),
    Crew("rocketmq-push", "rocketmq"), Crew("rocketmq-simple", "rocketmq"),
    Crew("nats-plain", "stored-event"), Crew("nats-stored", "stored-event"),
]}

# Topics refuse larger batches.
MESSAGE_BYTES_MAX = 30_000
# Every other message has this lifetime, where the protocol has one. A clock that is two minutes off would end it at once.
LIFETIME_SECONDS = 110
BRIEF_SECONDS = 1
# The session of a Kafka consumer.
SESSION_SECONDS = 10
