//! AMQP 0-9-1 and 1.0 on one port, and STOMP. They share exchanges, bindings and queues, and a
//! queue is a topic.
//!
//! `v091`, `v1` and `stomp` own the frames of a connection, which one task serves. `session`
//! publishes and receives for it. The `driver` runs on every node, and dispatches the messages of
//! the queues that it leads. docs/design/amqp.md has the reasons.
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
use gateway::limits::UNAVAILABLE_TIME_MAX;
use gateway::{DeadLetterQueueHooks, Eviction, Gateway};
use listeners::Tls;

#[cfg(feature = "http")]
pub use self::admin::routes::routes;
pub use self::agent::AmqpAgent;
use self::driver::queue_manager::{ListenerInfo, QueueManager};
pub use self::driver::rpc::{
    ConsumerView, Depth, Outcome, StreamFilter, StreamStart, SubscriptionOptions,
};
use self::limits::LAST_READS_WAIT;
pub use self::metrics::METRICS;
#[cfg(feature = "amqp")]
pub use self::server::{listen, service};

/// Starts what every node runs for AMQP queues, and registers it with the gateway: request
/// handlers, maintenance, diagnostics and metrics. Any node may lead a queue's partition, so that
/// does not depend on a listener.
pub fn attach(gateway: &Gateway) {
    let internal_client = gateway.internal_client();
    let queue_manager = Arc::new(QueueManager::new(
        internal_client.clone(),
        gateway.connections().clone(),
    ));
    queue_manager.register_rpc_handlers();
    internal_client.spawn(queue_manager.clone().run_maintenance());
    gateway.attach_extension(&queue_manager);
    insight::register_protocol(
        gateway,
        Arc::new(driver::inspect::QueueInspector {
            queue_manager: queue_manager.clone(),
        }),
    );

    // The first poll tells all connections to end. The rest of the future only waits, so it can be
    // dropped.
    internal_client.on_fenced(move || {
        _ = queue_manager
            .close_all_connections(Eviction::Lost)
            .now_or_never();
    });
    gateway.attach_extension(&Arc::new(DeadLetterQueueHooks {
        topics: |agent| AmqpAgent::new(agent).redrivable_dead_letter_topics(),
        final_topics: |agent| AmqpAgent::new(agent).failed_message_topics(),
        consumed: |agent, topic| AmqpAgent::new(agent).consumed_offsets(topic).boxed(),
    }));
    gateway.register_admin_handler::<admin::request::AmqpRequest>();
    gateway.add_metrics(METRICS);
}

/// Records a listener, so that RabbitMQ's management API can list it. `protocol` is RabbitMQ's name
/// for it without TLS, such as `amqp` or `http`.
pub fn register_listener(gateway: &Gateway, protocol: &str, listener: &Listener, tls: Tls) {
    let Ok(address) = listener.local_address() else {
        return;
    };
    let tls_protocol = if protocol == "http" {
        "https".to_owned()
    } else {
        format!("{protocol}/ssl")
    };
    let protocol = if tls == Tls::Required {
        tls_protocol
    } else {
        protocol.to_owned()
    };
    gateway
        .extension::<QueueManager>()
        .listeners
        .lock()
        .push(ListenerInfo { protocol, address });
}

/// Closes all AMQP and STOMP connections because the node stops. Returns once they have ended, or
/// after some seconds.
pub async fn close_connections(gateway: &Gateway) {
    let queue_manager = gateway.extension::<QueueManager>();
    // A node without its cluster cannot store anything, so its connections get only the time to
    // send a close frame.
    let close_timeout = gateway
        .unavailable_reason()
        .map_or(UNAVAILABLE_TIME_MAX, |_| UNAVAILABLE_TIME_MAX / 16);
    timeout(
        close_timeout,
        queue_manager.close_all_connections(Eviction::Stopping),
    )
    .await;
    timeout(LAST_READS_WAIT, queue_manager.wait_for_no_ack_sockets()).await;
}
