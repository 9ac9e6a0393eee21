//! The settings of NATS and of services.

use crate::key::ConfigKey;
use crate::key::ValidValues::{Any, Range};
use crate::key::ValueType::{Int, List, Long, String as Text};

const NO_NATS: &str = "Kafka serves no NATS clients";
const NO_ACTORS: &str = "Kafka has no actors";
const INT_MAX: i64 = i32::MAX as i64;

pub(crate) const KEYS: &[ConfigKey] = &[
    ConfigKey::broker("nats.advertised.address", Text, Some(""), Any, "The HOST:PORT at which NATS clients reach this node. If empty, the first address in nats.listeners is used. If that listener binds all addresses, the advertised host of the Kafka listener is used as the host.").not_in_kafka(NO_NATS),
    ConfigKey::broker("nats.lame.duck.ms", Int, Some("2000"), Range(0, 600_000), "How long a stopping node takes to disconnect its NATS clients (lame duck mode). The node warns the clients at once, and closes their connections during the second half of this time.").live().not_in_kafka(NO_NATS),
    ConfigKey::broker("nats.listeners", List, Some(""), Any, "Where NATS clients connect: HOST:PORT. If empty, there is no listener, unless the setting protocols includes nats.").high().not_in_kafka(NO_NATS),
    ConfigKey::broker("nats.max.connections", Int, Some("1000000"), Range(0, INT_MAX), "The maximum number of NATS connections on a node. They never use more than three quarters of the node's limit on open files.").live().not_in_kafka(NO_NATS),
    ConfigKey::broker("nats.max.payload.bytes", Int, Some("1048576"), Range(1_024, 8 << 20), "The largest message on a subject, with its headers. A change applies to new connections.").live().not_in_kafka(NO_NATS),
    ConfigKey::broker("nats.max.pending.bytes", Int, Some("67108864"), Range(1 << 20, INT_MAX), "The maximum number of unsent bytes for one subscriber. Above the limit, the subscriber is disconnected as a slow consumer. Above half the limit, its publishers are slowed down. A change applies to new connections.").live().not_in_kafka(NO_NATS),
    ConfigKey::broker("nats.max.subscriptions", Int, Some("100000"), Range(1, INT_MAX), "The maximum number of subscriptions of one NATS connection.").live().low().not_in_kafka(NO_NATS),
    ConfigKey::broker("nats.ping.interval.ms", Int, Some("120000"), Range(100, INT_MAX), "How often the node pings a NATS client. After two pings without an answer, the node closes the connection, and the client's actors move to other workers.").live().not_in_kafka(NO_NATS),
    ConfigKey::broker("nats.stream.index.bytes", Long, Some("2147483648"), Range(1 << 20, i64::MAX), "The memory for the indexes of the JetStream streams that a node leads. A message takes about 30 bytes, a subject 150, and a message id 80. At the limit, these streams refuse messages.").live().not_in_kafka(NO_NATS),
    ConfigKey::broker("nats.websocket.listeners", List, Some(""), Any, "Where NATS clients connect over WebSocket: HOST:PORT. If empty, there is no listener.").not_in_kafka(NO_NATS),
    ConfigKey::broker("service.max.actors", Int, Some("2000000"), Range(0, INT_MAX), "The approximate maximum number of live actors in the cluster. An actor that has a stored state is never refused.").live().not_in_kafka(NO_ACTORS),
    ConfigKey::broker("service.max.state.bytes", Long, Some("1073741824"), Range(0, i64::MAX), "The memory limit for the states and reminders of the cluster's actors. At the limit, a worker's answer that needs more memory is refused. Stored replies to calls with ids may use the same amount again.").live().not_in_kafka(NO_ACTORS),
    ConfigKey::broker("service.state.topic.num.partitions", Int, Some("8"), Range(1, 256), "The number of partitions of __actors, whose leaders hold the mailboxes and the states. It applies only when the topic is created.").low().not_in_kafka(NO_ACTORS),
];
