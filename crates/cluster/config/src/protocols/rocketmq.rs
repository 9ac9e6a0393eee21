//! Typed settings of the RocketMQ front end.

pub(crate) mod keys;

use crate::list;
use crate::reader::SettingsReader;

/// `rocketmq.consume.order`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConsumeOrder {
    /// One message of a message group at a time.
    Concurrent,
    /// A consumer processes an answer in order.
    Fifo,
    /// Higher partitions first.
    Priority,
}

impl ConsumeOrder {
    pub(crate) fn parse(text: &str) -> ConsumeOrder {
        match text {
            "fifo" => ConsumeOrder::Fifo,
            "priority" => ConsumeOrder::Priority,
            _ => ConsumeOrder::Concurrent,
        }
    }
}

/// The broker's `rocketmq.*` settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RocketMqConfig {
    /// `rocketmq.listeners`.
    pub listeners: Vec<String>,
    /// `rocketmq.remoting.listeners`.
    pub remoting_listeners: Vec<String>,
    /// `rocketmq.remoting.advertised.address`.
    pub remoting_address: Option<String>,
    /// `rocketmq.trace.enable`.
    pub traces: bool,
    /// `rocketmq.transaction.check.interval.ms`.
    pub check_interval_ms: i64,
}

impl RocketMqConfig {
    /// Reads the `rocketmq.*` settings.
    pub(crate) fn read(reader: SettingsReader<'_>) -> RocketMqConfig {
        let list = |name| {
            list::items(&reader.text(name).unwrap_or_default())
                .map(str::to_owned)
                .collect()
        };
        RocketMqConfig {
            listeners: list("rocketmq.listeners"),
            remoting_listeners: list("rocketmq.remoting.listeners"),
            remoting_address: reader
                .text("rocketmq.remoting.advertised.address")
                .map(|address| address.trim().to_owned())
                .filter(|address| !address.is_empty()),
            traces: reader.boolean("rocketmq.trace.enable"),
            check_interval_ms: reader.parsed("rocketmq.transaction.check.interval.ms"),
        }
    }
}
