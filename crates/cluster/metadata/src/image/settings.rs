//! Whom a setting belongs to, and the values that all nodes share.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::NodeId;

/// The resource that a set of configuration overrides belongs to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ConfigResource {
    /// One topic.
    Topic(String),
    /// One broker.
    Broker(NodeId),
    /// All brokers.
    ClusterDefault,
    /// One group.
    Group(String),
    /// One subscription to client metrics.
    ClientMetrics(String),
}

/// Values of [`SHARED_SETTINGS`](crate::SHARED_SETTINGS) in their normal form. One that is not set
/// and has no default is empty.
pub type SharedValues = BTreeMap<String, String>;
