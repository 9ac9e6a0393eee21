//! The settings of a relay.

use std::net::SocketAddr;
use std::time::Duration;

use client::ClientOptions;
use env::Env;

use crate::address::Address;
use crate::schema::Table;

/// The settings of a relay.
pub struct Options {
    /// The database.
    pub address: Address,
    /// The outbox.
    pub table: Table,
    /// The environment for connections to the broker, with TLS if that needs it.
    pub broker_env: Env,
    /// Brokers, as `HOST:PORT` with commas between.
    pub bootstrap: String,
    /// How to log in to them.
    pub client: ClientOptions,
    /// What the names of all topics begin with.
    pub topic_prefix: String,
    /// The pause after a poll that has found the queue empty.
    #[deprecated = "RN:pub:9479929:poll:poll_interval"]
    pub poll: Duration,
    /// Where to serve the metrics.
    #[deprecated = "RN:pub:3113576:metrics:metrics_address"]
    pub metrics: Option<SocketAddr>,
}
