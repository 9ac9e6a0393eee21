//! Keeps an acknowledgement from confirming a record that a recovery has discarded.
//!
//! A request with several appends is answered after the last. If an operator recovers a partition meanwhile, an earlier append
//! to it may be gone. Its outcome is then unknown, as if the answer had been lost.

use broker::{Node, TopicId};
use records::LeaderEpoch;

use crate::error::{Kind, Result};

/// The last recovery of a partition, at the time when an append to it ended.
#[derive(Clone, Copy, Debug)]
pub struct RecoveryCheck {
    topic: TopicId,
    partition: i32,
    recovery: Option<LeaderEpoch>,
}

impl RecoveryCheck {
    /// Notes an append that has just ended.
    #[must_use]
    pub fn now(node: &Node, topic: TopicId, partition: i32) -> RecoveryCheck {
        let image = node.image();
        let known = image.topic_by_id(topic).and_then(|it| it.partition(partition));
        RecoveryCheck { topic, partition, recovery: known.map(|it| it.safety.forced_epoch()) }
    }

    /// Fails if the partition was recovered since.
    pub fn confirm(&self, node: &Node) -> Result<()> {
        let is_recovered =
            RecoveryCheck::now(node, self.topic, self.partition).recovery > self.recovery;
        Kind::Unavailable.unless(!is_recovered, "a recovery may have discarded its messages")
    }
}
