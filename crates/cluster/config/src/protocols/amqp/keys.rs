//! The settings of AMQP and STOMP.

use crate::key::ConfigKey;
use crate::key::ValidValues::{Any, Range};
use crate::key::ValueType::{Boolean, Int, List, Long};

const NO_AMQP: &str = "Kafka serves no AMQP or STOMP clients";
const INT_MAX: i64 = i32::MAX as i64;

#[rustfmt::skip]
pub(crate) const KEYS: &[ConfigKey] = &[
    ConfigKey::broker("amqp.announce.rabbitmq", Boolean, Some("false"), Any, "Whether the broker calls itself RabbitMQ 4.0.0 to clients of AMQP 1.0. RabbitMQ's own clients of that protocol refuse any other server.").live().not_in_kafka(NO_AMQP),
    ConfigKey::broker("amqp.consumer.timeout.ms", Long, Some("1800000"), Range(1_000, 1 << 40), "How long an AMQP or STOMP consumer may hold a message without acknowledging or rejecting it. After this time, the broker closes the consumer's channel and redelivers the message.").live().not_in_kafka(NO_AMQP),
    ConfigKey::broker("amqp.listeners", List, Some(""), Any, "Where clients of AMQP 0-9-1 and 1.0 connect: HOST:PORT. Each port accepts TCP and TLS. If empty, there is no listener, unless the setting protocols includes amqp.").high().not_in_kafka(NO_AMQP),
    ConfigKey::broker("amqp.management.listeners", List, Some(""), Any, "Where RabbitMQ's management API is served: HOST:PORT. If empty, there is no listener, unless the setting protocols includes amqp-management.").not_in_kafka(NO_AMQP),
    ConfigKey::broker("amqp.max.connections", Int, Some("100000"), Range(0, INT_MAX), "The maximum number of AMQP connections on a node, and separately of STOMP connections. Each protocol uses at most half of the node's limit on open files.").live().not_in_kafka(NO_AMQP),
    ConfigKey::broker("amqp.max.message.bytes", Int, Some("16777216"), Range(1_024, 16 << 20), "The largest body that an AMQP or STOMP client may send. The max.message.bytes of a topic applies too.").live().not_in_kafka(NO_AMQP),
    ConfigKey::broker("amqp.metrics.listeners", List, Some(""), Any, "Where Prometheus finds metrics with RabbitMQ's names: HOST:PORT. If empty, there is no listener, unless the setting protocols includes amqp-metrics.").not_in_kafka(NO_AMQP),
    ConfigKey::broker("stomp.listeners", List, Some(""), Any, "Where STOMP clients connect: HOST:PORT. Each port accepts TCP, TLS and WebSocket. If empty, there is no listener, unless the setting protocols includes stomp.").high().not_in_kafka(NO_AMQP),
];
