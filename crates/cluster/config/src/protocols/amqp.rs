//! Typed settings of AMQP and STOMP.

pub(crate) mod keys;

use std::time::Duration;

use crate::list;
use crate::reader::Reader;

/// The broker's `amqp.*` and `stomp.*` settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AmqpConfig {
    /// `amqp.listeners`.
    pub listeners: Vec<String>,
    /// `stomp.listeners`.
    pub stomp_listeners: Vec<String>,
    /// `amqp.management.listeners`.
    pub management_listeners: Vec<String>,
    /// `amqp.metrics.listeners`.
    pub metrics_listeners: Vec<String>,
    /// `amqp.announce.rabbitmq`.
    pub announces_rabbitmq: bool,
    /// `amqp.consumer.timeout.ms`.
    pub consumer_timeout: Duration,
    /// `amqp.max.connections`.
    pub connections_max: usize,
    /// `amqp.max.message.bytes`.
    pub message_bytes_max: usize,
}

impl AmqpConfig {
    pub(crate) fn read(read: Reader<'_>) -> AmqpConfig {
        let list =
            |name| list::items(&read.text(name).unwrap_or_default()).map(str::to_owned).collect();
        AmqpConfig {
            listeners: list("amqp.listeners"),
            stomp_listeners: list("stomp.listeners"),
            management_listeners: list("amqp.management.listeners"),
            metrics_listeners: list("amqp.metrics.listeners"),
            announces_rabbitmq: read.parsed("amqp.announce.rabbitmq"),
            consumer_timeout: Duration::from_millis(read.parsed("amqp.consumer.timeout.ms")),
            connections_max: read.parsed("amqp.max.connections"),
            message_bytes_max: read.parsed("amqp.max.message.bytes"),
        }
    }
}
