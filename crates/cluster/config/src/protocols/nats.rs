//! Typed settings of NATS.

pub(crate) mod keys;

use std::time::Duration;

use crate::list;
use crate::reader::SettingsReader;

/// The broker's `nats.*` and `service.*` settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NatsConfig {
    /// `nats.listeners`.
    pub listeners: Vec<String>,
    /// `nats.websocket.listeners`.
    pub websocket_listeners: Vec<String>,
    /// `nats.advertised.address`.
    pub advertised: Option<String>,
    /// `nats.lame.duck.ms`.
    pub lame_duck: Duration,
    /// `nats.max.connections`.
    pub connections_max: usize,
    /// `nats.max.payload.bytes`.
    pub payload_bytes_max: usize,
    /// `nats.max.pending.bytes`.
    pub pending_bytes_max: usize,
    /// `nats.max.subscriptions`.
    pub subscriptions_max: usize,
    /// `nats.ping.interval.ms`.
    pub ping_interval: Duration,
    /// `nats.stream.index.bytes`.
    pub stream_index_bytes_max: usize,
    /// `service.max.actors`.
    pub actors_max: usize,
    /// `service.max.state.bytes`.
    pub state_bytes_max: usize,
    /// `service.state.topic.num.partitions`.
    pub actor_partitions: i32,
}

impl NatsConfig {
    /// Reads the `nats.*` and `service.*` settings.
    pub(crate) fn read(reader: SettingsReader<'_>) -> NatsConfig {
        let list = |name| {
            list::items(&reader.text(name).unwrap_or_default())
                .map(str::to_owned)
                .collect()
        };
        NatsConfig {
            listeners: list("nats.listeners"),
            websocket_listeners: list("nats.websocket.listeners"),
            advertised: reader
                .text("nats.advertised.address")
                .filter(|address| !address.is_empty()),
            lame_duck: Duration::from_millis(reader.parsed("nats.lame.duck.ms")),
            connections_max: reader.parsed("nats.max.connections"),
            payload_bytes_max: reader.parsed("nats.max.payload.bytes"),
            pending_bytes_max: reader.parsed("nats.max.pending.bytes"),
            subscriptions_max: reader.parsed("nats.max.subscriptions"),
            ping_interval: Duration::from_millis(reader.parsed("nats.ping.interval.ms")),
            stream_index_bytes_max: reader.parsed("nats.stream.index.bytes"),
            actors_max: reader.parsed("service.max.actors"),
            state_bytes_max: reader.parsed("service.max.state.bytes"),
            actor_partitions: reader.parsed("service.state.topic.num.partitions"),
        }
    }
}
