//! Typed settings of AMQP and STOMP.

pub(crate) mod keys;

use std::time::Duration;

use crate::list;
use crate::reader::SettingsReader;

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
    /// Reads the `amqp.*` and `stomp.*` settings.
    pub(crate) fn read(reader: SettingsReader<'_>) -> AmqpConfig {
        let list = |name| {
            list::items(&reader.text(name).unwrap_or_default())
                .map(str::to_owned)
                .collect()
        };
        AmqpConfig {
            listeners: list("amqp.listeners"),
            stomp_listeners: list("stomp.listeners"),
            management_listeners: list("amqp.management.listeners"),
            metrics_listeners: list("amqp.metrics.listeners"),
            announces_rabbitmq: reader.parsed("amqp.announce.rabbitmq"),
            consumer_timeout: Duration::from_millis(reader.parsed("amqp.consumer.timeout.ms")),
            connections_max: reader.parsed("amqp.max.connections"),
            message_bytes_max: reader.parsed("amqp.max.message.bytes"),
        }
    }
}
