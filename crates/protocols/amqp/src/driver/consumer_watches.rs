//! What a node watches on behalf of waiting consumers. `idle_consumers` keeps it up to date.

use std::collections::BTreeMap;
use std::time::Duration;

use broker::{NodeId, TopicId};
use parking_lot::Mutex;
use records::LeaderEpoch;
use tokio::sync::watch;

/// The leader of each partition of a queue. It is empty once the queue is deleted.
pub(crate) type Leaders = Vec<Option<(NodeId, LeaderEpoch)>>;

/// A node's state for waiting consumers. No lock here is held while another is taken.
#[derive(Default)]
pub(crate) struct ConsumerWatches {
    /// The queues that this node's clients consume, by topic and queue id.
    pub(super) watched_queues: Mutex<BTreeMap<(TopicId, u64), watch::Sender<Leaders>>>,
    /// Changes when the consumers have to check their permissions.
    pub(crate) permission_checks: watch::Sender<()>,
    /// When each other node has last sent a heartbeat or a fetch.
    pub(super) last_heard_at: Mutex<BTreeMap<NodeId, Duration>>,
}
