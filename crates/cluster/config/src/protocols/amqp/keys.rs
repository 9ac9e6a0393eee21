//! The settings of AMQP and STOMP.

use crate::key::ConfigKey;
use crate::key::Valid::{Any, Range};
use crate::key::ValueType::{Int, List, Long};

const NO_AMQP: &str = "Kafka serves no AMQP or STOMP clients";
const INT_MAX: i64 = i32::MAX as i64;

#[rustfmt::skip]
pub(crate) const KEYS: &[ConfigKey] = &[
    ConfigKey::broker("amqp.consumer.timeout.ms", Long, Some("1800000"), Range(1_000, 1 << 40), "How long an AMQP or STOMP consumer may keep a message without settling it. Then its channel is closed, and the message comes again.").live().not_in_kafka(NO_AMQP),
    ConfigKey::broker("amqp.listeners", List, Some(""), Any, "Where clients of AMQP 0-9-1 and 1.0 connect: HOST:PORT. Each port takes TCP and TLS. Empty means nowhere, unless protocols names amqp.").high().not_in_kafka(NO_AMQP),
    ConfigKey::broker("amqp.management.listeners", List, Some(""), Any, "Where RabbitMQ's management API is served: HOST:PORT. Empty means nowhere, unless protocols names amqp-management.").not_in_kafka(NO_AMQP),
    ConfigKey::broker("amqp.max.connections", Int, Some("100000"), Range(0, INT_MAX), "The most AMQP connections of a node, and the most STOMP connections. Each kind takes at most half of its limit on open files.").live().not_in_kafka(NO_AMQP),
    ConfigKey::broker("amqp.max.message.bytes", Int, Some("16777216"), Range(1_024, 16 << 20), "The largest body that an AMQP or STOMP client may send. The max.message.bytes of a topic applies too.").live().not_in_kafka(NO_AMQP),
    ConfigKey::broker("stomp.listeners", List, Some(""), Any, "Where STOMP clients connect: HOST:PORT. Each port takes TCP, TLS and WebSocket. Empty means nowhere, unless protocols names stomp.").high().not_in_kafka(NO_AMQP),
];
