//! Keeps an acknowledgement from confirming a record that a recovery has discarded.
//!
//! A request with several appends is answered after the last. If an operator recovers a partition
//! meanwhile, an earlier append to it may be gone. Its outcome is then unknown, as if the response
//! had been lost.

use broker::{Node, TopicId};
use records::LeaderEpoch;

use crate::error::{Kind, Result};

/// The last recovery of a partition, at the time when an append to it ended.
#[derive(Clone, Copy, Debug)]
pub struct RecoveryCheck {
    topic: TopicId,
    partition: i32,
    recovery_epoch: Option<LeaderEpoch>,
}

impl RecoveryCheck {
    /// Records the leader epoch of the partition's last unclean recovery. Call this when an append
    /// has just ended. A later epoch then shows that a recovery may have discarded the append.
    #[must_use]
    pub fn capture(node: &Node, topic: TopicId, partition: i32) -> RecoveryCheck {
        let image = node.image();
        let partition_image = image
            .topic_by_id(topic)
            .and_then(|topic_image| topic_image.partition(partition));
        RecoveryCheck {
            topic,
            partition,
            recovery_epoch: partition_image.map(|metadata| metadata.election_state.unclean_epoch()),
        }
    }

    /// Fails if the partition has had a forced recovery since this check was created, which may
    /// have discarded the append.
    pub fn require_no_recovery_since(&self, node: &Node) -> Result<()> {
        let is_recovered = RecoveryCheck::capture(node, self.topic, self.partition).recovery_epoch
            > self.recovery_epoch;
        Kind::Unavailable.ensure(!is_recovered, "a recovery may have discarded its messages")
    }
}
