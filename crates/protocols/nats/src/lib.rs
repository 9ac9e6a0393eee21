//! The core protocol of NATS over TCP, TLS and WebSocket, and JetStream, services and actors on top.
//!
//! `connection` owns the handshake, pings and unsent bytes, and reads lines with
//! [`subjects::codec`]. A `session` checks what a client publishes and subscribes to. The `driver`
//! runs on every node, and routes. The crates `actors` and `streams` are the state machines.
//! docs/design/services.md and jetstream.md have the reasons.

pub mod admin;
mod agent;
mod connection;
mod driver;
mod limits;
mod metrics;
mod record;
mod session;

use std::sync::Arc;

use gateway::Gateway;

#[cfg(feature = "http")]
pub use self::admin::routes::routes;
pub use self::connection::handshake::{Server, Transport};
use self::driver::router::SubjectRouter;
use self::driver::signal::SIGNAL;
pub use self::driver::state::ActorState;
pub use self::metrics::METRICS;
pub use self::session::connectionless::Reply;

/// Starts what every node runs for NATS subjects and actors, and registers their admin requests and
/// metrics. Any node may lead a partition of actors, so this does not depend on a listener.
pub fn attach(gateway: &Gateway) {
    let internal_client = gateway.internal_client();
    let router = Arc::new(SubjectRouter::new(
        internal_client.clone(),
        gateway.budget().clone(),
    ));
    internal_client
        .router
        .receive_signals(SIGNAL, &router, SubjectRouter::signal_reader);
    internal_client.run_coordinator(&router.actor_shards.coordinator);
    internal_client.spawn(router.clone().run_maintenance());
    internal_client.spawn(router.clone().serve_actors());
    router.serve_group_feeds();
    router.start_jetstream();
    driver::state::serve_state_requests(internal_client);
    metrics::register_stream_host(&router);
    gateway.attach_extension(&router);
    insight::register_protocol(gateway, Arc::new(driver::inspect::SubjectInspector(router)));
    gateway.register_admin_handler::<admin::request::NatsRequest>();
    gateway.add_metrics(METRICS);
}
