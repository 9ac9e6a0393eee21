//! The settings of a group's member.

use std::time::Duration;

use crate::consumer::options::ConsumerOptions;

/// Options of a group member.
#[derive(Clone, Debug)]
pub struct GroupOptions {
    /// Name of the group.
    pub group: String,
    /// Makes the member static: it keeps its partitions over a restart.
    pub instance_id: Option<String>,
    /// The group removes a member that is silent for this long.
    pub session_timeout: Duration,
    /// How long members have to join again when the group rebalances.
    pub rebalance_timeout: Duration,
    /// Time between heartbeats.
    pub heartbeat_interval: Duration,
    /// Whether each poll commits the records of the polls before it.
    pub auto_commit: bool,
    /// Options for reading partitions.
    pub consumer: ConsumerOptions,
}

impl GroupOptions {
    /// The defaults for a group.
    #[must_use]
    pub fn new(group: impl Into<String>) -> Self {
        GroupOptions {
            group: group.into(),
            instance_id: None,
            session_timeout: Duration::from_secs(45),
            rebalance_timeout: Duration::from_secs(60),
            heartbeat_interval: Duration::from_secs(3),
            auto_commit: true,
            consumer: ConsumerOptions::default(),
        }
    }
}
