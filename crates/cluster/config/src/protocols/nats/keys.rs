//! The settings of NATS and of services.

use crate::key::ConfigKey;
use crate::key::Valid::{Any, Range};
use crate::key::ValueType::{Int, List, Long, String as Text};

const NO_NATS: &str = "Kafka serves no NATS clients";
const NO_ACTORS: &str = "Kafka has no actors";
const INT_MAX: i64 = i32::MAX as i64;

pub(crate) const KEYS: &[ConfigKey] = &[
    ConfigKey::broker("nats.advertised.address", Text, Some(""), Any, "The HOST:PORT under which NATS clients reach this node. Empty means the first of nats.listeners, with the advertised host of the Kafka listener if that takes all addresses.").not_in_kafka(NO_NATS),
    ConfigKey::broker("nats.lame.duck.ms", Int, Some("2000"), Range(0, 600_000), "How long a node that stops takes to send its NATS clients away. It warns them at once, and closes their connections during the second half.").live().not_in_kafka(NO_NATS),
    ConfigKey::broker("nats.listeners", List, Some(""), Any, "Where NATS clients connect: HOST:PORT. Empty means nowhere, unless protocols names nats.").high().not_in_kafka(NO_NATS),
    ConfigKey::broker("nats.max.connections", Int, Some("1000000"), Range(0, INT_MAX), "The most NATS connections of a node. They never take more than three quarters of its limit on open files.").live().not_in_kafka(NO_NATS),
    ConfigKey::broker("nats.max.payload.bytes", Int, Some("1048576"), Range(1_024, 8 << 20), "The largest message on a subject, with its headers. It applies to new connections.").live().not_in_kafka(NO_NATS),
    ConfigKey::broker("nats.max.pending.bytes", Int, Some("67108864"), Range(1 << 20, INT_MAX), "A subscriber with more unsent bytes is cut off as a slow consumer. From half of it on, its publishers are slowed down. It applies to new connections.").live().not_in_kafka(NO_NATS),
    ConfigKey::broker("nats.max.subscriptions", Int, Some("100000"), Range(1, INT_MAX), "The most subscriptions of one connection.").live().low().not_in_kafka(NO_NATS),
    ConfigKey::broker("nats.ping.interval.ms", Int, Some("120000"), Range(100, INT_MAX), "How often the node pings a NATS client. After two pings without an answer, it closes the connection, and the client's actors move.").live().not_in_kafka(NO_NATS),
    ConfigKey::broker("nats.websocket.listeners", List, Some(""), Any, "Where NATS clients connect over WebSocket: HOST:PORT. Empty means nowhere.").not_in_kafka(NO_NATS),
    ConfigKey::broker("service.max.actors", Int, Some("2000000"), Range(0, INT_MAX), "About how many actors can be live in the cluster. One with a stored state is never refused.").live().not_in_kafka(NO_ACTORS),
    ConfigKey::broker("service.max.state.bytes", Long, Some("1073741824"), Range(0, i64::MAX), "The memory for the states and reminders of the cluster's actors. Beyond it, an answer that needs more is refused. The replies to calls with ids may take as much again.").live().not_in_kafka(NO_ACTORS),
    ConfigKey::broker("service.state.topic.num.partitions", Int, Some("8"), Range(1, 256), "The partitions of __actors, whose leaders hold the mailboxes and the states. It counts only when the topic is created.").low().not_in_kafka(NO_ACTORS),
];
