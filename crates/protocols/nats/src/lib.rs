//! The core protocol of NATS over TCP, TLS and WebSocket, and the services and actors on top of it.
//!
//! `connection` owns the handshake, pings and unsent bytes, and reads lines with [`subjects::codec`]. A `session` checks what a client
//! publishes and subscribes to. The `driver` runs on every node, and routes. The crate `actors` is their state machine.
//! docs/design/services.md has the reasons.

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
pub use self::session::asking::Reply;

/// Starts what every node runs for subjects and actors. Any node may lead its partitions, so that does not depend on a listener.
pub fn attach(gateway: &Gateway) {
    let remote = gateway.remote();
    let router = Arc::new(SubjectRouter::new(remote.clone(), gateway.budget().clone()));
    remote.router.receive(SIGNAL, &router, SubjectRouter::signal_reader);
    remote.run(&router.actors.coordinator);
    remote.spawn(router.clone().patrol());
    remote.spawn(router.clone().serve_actors());
    driver::state::serve(remote);
    gateway.attach(&router);
    insight::add(gateway, Arc::new(driver::inspect::Subjects(router)));
    gateway.administer::<admin::request::NatsRequest>();
    gateway.add_metrics(METRICS);
}
