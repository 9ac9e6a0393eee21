//! MQTT 3.1, 3.1.1 and 5 over TCP, TLS and WebSocket. Topic mappings (`Rule`) store MQTT topics
//! (here: *names*) in ordinary topics.
//!
//! `codec` reads packets, and `connection` keeps their ids and their order. A `session` has a
//! client's subscriptions and cursors. The `driver` runs on every node, and the `machine` decides
//! about sessions, wills and retained messages without I/O. docs/design/mqtt.md has the reasons.
//!
//! Absent: enhanced authentication, and topic aliases towards clients.

pub mod admin;
mod agent;
mod codec;
mod connection;
mod driver;
mod legacy;
mod limits;
pub mod machine;
mod metrics;
pub mod mosquitto;
mod record;
mod session;
mod special;

use std::sync::Arc;

use futures_util::FutureExt;
use gateway::{Eviction, Gateway};

#[cfg(feature = "http")]
pub use self::admin::routes::routes;
pub use self::connection::server::Server;
use self::driver::client::ShardClient;
use self::driver::fanout::Fanout;
pub use self::metrics::METRICS;

/// Starts what every node runs for MQTT. Any node may lead its partitions, so that does not depend
/// on a listener.
pub fn attach(gateway: &Gateway) {
    let internal_client = gateway.internal_client();
    let shard_client = Arc::new(ShardClient::new(internal_client.clone()));
    let fanout = Arc::new(Fanout::new(shard_client.clone()));
    driver::serving::serve(&shard_client, &fanout.shares);
    internal_client.run_coordinator(&shard_client.local_shards.coordinator);
    insight::register_protocol(
        gateway,
        Arc::new(driver::inspect::SessionInspector(shard_client.clone())),
    );
    internal_client.spawn(fanout.clone().maintain_fetchers());
    internal_client.spawn(driver::session_driver::run(shard_client.clone()));

    // The first poll tells all connections to end. The rest of the future only waits, so it can be
    // dropped.
    internal_client.on_fenced(move || _ = shard_client.evict_all(Eviction::Lost).now_or_never());
    gateway.attach_extension(&fanout);
    gateway.register_admin_handler::<admin::request::MqttRequest>();
    gateway.add_metrics(METRICS);
}
