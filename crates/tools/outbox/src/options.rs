//! The settings of a relay.

use std::net::SocketAddr;
use std::time::Duration;

use client::ClientOptions;
use env::Env;

use crate::address::DatabaseAddress;
use crate::schema::OutboxTable;

/// The settings of a relay.
pub struct Options {
    /// The database.
    pub address: DatabaseAddress,
    /// The outbox.
    pub table: OutboxTable,
    /// The environment for connections to the broker, with TLS if that needs it.
    pub broker_env: Env,
    /// Brokers, as `HOST:PORT` with commas between.
    pub bootstrap: String,
    /// How to log in to them.
    pub client: ClientOptions,
    /// What the names of all topics begin with.
    pub topic_prefix: String,
    /// The pause after a poll that has found the queue empty.
    pub poll_interval: Duration,
    /// Where to serve the metrics.
    pub metrics_address: Option<SocketAddr>,
}
