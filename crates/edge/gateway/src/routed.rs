//! Routed messages: exchanges, bindings and queues, for AMQP and STOMP.
//!
//! A queue is a topic. A [`Publisher`] routes on its own node, and appends a copy to each queue. At the leader of each
//! partition, a dispatcher deals the records out. A [`Receiver`] follows the dispatchers of its queues through failovers.
//! A [`Commit`] stores the messages of a transaction in all their queues or in none.
//!
//! The texts of errors are RabbitMQ's, because programs match on them.

mod admin;
pub(crate) mod asks;
mod commit;
mod connection;
mod dead_letters;
mod definitions;
mod dispatcher;
mod message;
mod naming;
mod publisher;
mod receiver;
mod round;
pub(crate) mod routing;
mod serving;
mod shares;
mod slots;

pub use admin::{LISTED_MAX, Order, QueueView};
pub use asks::{ConsumerView, Depth, Outcome, Terms};
pub use broker::topology;
pub use commit::Commit;
pub use connection::{HostConnection, NewExchange, NewQueue};
pub use definitions::{
    Arguments, BindingDefinition, ExchangeDefinition, Imported, QueueDefinition,
};
pub use message::{Jms, Message, SELECTOR, check_selector};
pub use naming::{REPLY_QUEUE, exchange_resource, topic_of};
pub use publisher::{Progress, Publisher};
pub use receiver::{Allowance, Delivery, Event, Receiver, Settlement, Subscription};
pub use topology::Queue;
