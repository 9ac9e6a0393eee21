//! Virtual hosts, exchanges, queues, bindings and policies: the model below AMQP and STOMP.
//!
//! The order of fields and variants in these types is part of the metadata format. Arguments are
//! stored as tables, so a later release can understand more of them. Those of a binding are
//! [normalized](Table::normalized).
//!
//! Invariants:
//! - both ends of a binding exist, and `by_target` has the same bindings as `bindings`;
//! - `by_header` has the bindings of all exchanges that route by headers;
//! - the topic of a queue exists, and no other queue has it;
//! - each queue and exchange knows the policies that apply to it.

pub(crate) mod arguments;
pub(crate) mod error;
mod header_index;
pub(crate) mod model;
pub mod naming;
mod parameters;
mod policy;
pub(crate) mod request;
mod routing;
pub(crate) mod state;
mod stream;
#[cfg(test)]
mod tests;

pub use self::arguments::{INTERNAL_ARGUMENTS, Overflow, QueueArguments};
pub use self::error::TopologyError;
pub use self::model::{
    Author, Binding, DEFAULT_HOST, Exchange, ExchangeType, Name, Owner, Policy, PolicyScope,
    QueueDeclaration, QueueType, Route, SHARED_EXCHANGE, Target, parse_table,
};
pub use self::parameters::{
    Description, KeyPatterns, Limit, Parameter, Parameters, TopicPermission, TopicUser,
};
pub use self::request::TopologyRequest;
pub use self::routing::{Envelope, Hop};
pub use self::state::{Change, EarlierTtl, Queue, Topology};
pub use self::stream::{Retention, parse_age_ms};
pub use crate::limits::ARGUMENTS_BYTES_MAX;
