//! AMQP 0-9-1 and 1.0 on one port, and STOMP. They share exchanges, bindings and queues, and a queue is a topic.
//!
//! `v091`, `v1` and `stomp` own the frames of a connection, which one task serves. `session` publishes and receives for it.
//! The `driver` runs on every node, and dispatches the messages of the queues that it leads. docs/design/amqp.md has the reasons.
//!
//! Absent: RabbitMQ's stream protocol, shovels and federation, and distributed transactions.

pub mod admin;
mod agent;
mod driver;
#[cfg(feature = "amqp")]
mod guest;
#[cfg_attr(not(feature = "amqp"), expect(dead_code, reason = "STOMP has its own"))]
mod limits;
#[cfg(all(feature = "amqp", feature = "http"))]
pub mod management;
pub mod message;
mod metrics;
pub mod naming;
mod permissions;
#[cfg(all(feature = "amqp", feature = "http"))]
pub mod prometheus;
#[cfg(feature = "amqp")]
mod server;
pub mod session;
#[cfg(feature = "stomp")]
pub mod stomp;
#[cfg(feature = "amqp")]
mod v091;
#[cfg(feature = "amqp")]
mod v1;

use std::sync::Arc;

use env::clock::timeout;
use env::net::Listener;
use futures_util::FutureExt;
use gateway::limits::OBSTACLE_TIME_MAX;
use gateway::{Eviction, Gateway, LetterQueues};
use listeners::Tls;

#[cfg(feature = "http")]
pub use self::admin::routes::routes;
pub use self::agent::AmqpAgent;
use self::driver::routing::{OpenPort, Routing};
pub use self::driver::rpc::{
    ConsumerView, Depth, Outcome, StreamFilter, StreamStart, SubscriptionOptions,
};
use self::limits::LAST_READS_WAIT;
pub use self::metrics::METRICS;
#[cfg(feature = "amqp")]
pub use self::server::{listen, service};

/// Starts what every node runs for queues. Any node may lead its partitions, so that does not depend on a listener.
pub fn attach(gateway: &Gateway) {
    let remote = gateway.remote();
    let routing = Arc::new(Routing::new(remote.clone(), gateway.connections().clone()));
    routing.serve();
    remote.spawn(routing.clone().patrol());
    gateway.attach(&routing);
    insight::add(gateway, Arc::new(driver::inspect::QueueInspector(routing.clone())));

    // The first poll tells all connections to end. The rest of the future only waits, so it can be dropped.
    remote.when_given_up(move || _ = routing.evict(Eviction::Lost).now_or_never());
    gateway.attach(&Arc::new(LetterQueues {
        topics: |agent| AmqpAgent::new(agent).topics_of_dead_letters(),
        final_topics: |agent| AmqpAgent::new(agent).topics_of_failures(),
        consumed: |agent, topic| AmqpAgent::new(agent).finished_offsets(topic).boxed(),
    }));
    gateway.administer::<admin::request::AmqpRequest>();
    gateway.add_metrics(METRICS);
}

/// Tells the management API of a listener. `protocol` is RabbitMQ's name for it without TLS, such as `amqp` or `http`.
pub fn note_listener(gateway: &Gateway, protocol: &str, listener: &Listener, tls: Tls) {
    let Ok(address) = listener.local_address() else { return };
    let secure = if protocol == "http" { "https".to_owned() } else { format!("{protocol}/ssl") };
    let protocol = if tls == Tls::Required { secure } else { protocol.to_owned() };
    gateway.part::<Routing>().ports.lock().push(OpenPort { protocol, address });
}

/// The node stops. Tells all connections to end. Returns once they have, or after some seconds.
pub async fn end_connections(gateway: &Gateway) {
    let routing = gateway.part::<Routing>();
    // A node without its cluster cannot store anything, so its connections get only the time to send a close frame.
    let wait_max = gateway.obstacle().map_or(OBSTACLE_TIME_MAX, |_| OBSTACLE_TIME_MAX / 16);
    timeout(wait_max, routing.evict(Eviction::Stopping)).await;
    timeout(LAST_READS_WAIT, routing.until_sockets_close()).await;
}
