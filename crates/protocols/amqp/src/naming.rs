//! The special names of AMQP, and the names of queues and exchanges in ACLs.

pub use broker::topology::naming::{escaped_host, exchange_resource, queue_topic_name};

/// Consuming this queue, and naming it in `reply-to`, gets replies that are stored nowhere.
pub const DIRECT_REPLY_QUEUE: &str = "amq.rabbitmq.reply-to";
/// The name of the default exchange in patterns and in the management API.
pub(crate) const DEFAULT_EXCHANGE_ALIAS: &str = "amq.default";

/// The release of RabbitMQ whose management API and metrics Walser follows. NServiceBus rejects old
/// ones.
pub const RABBITMQ_VERSION: &str = "4.2.0";

/// The name of a node for RabbitMQ's tools.
#[must_use]
pub fn node_name(node: broker::NodeId) -> String {
    format!("walser@{node}")
}
