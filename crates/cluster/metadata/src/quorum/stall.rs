//! Notices a node that answers pings, but takes no metadata, as with a full or hung disk.
//!
//! Such a node learns of no new role. If it has restarted, it cannot even register, and its last
//! process would lead for ever.

use std::time::Duration;

/// Several seconds, so that one slow sync fences no node.
const STALLED_AFTER: Duration = Duration::from_secs(5);

/// What a leader has seen of one node.
#[derive(Debug, Default)]
pub(super) struct StallDetector {
    /// The version of the node's image.
    version: u64,
    /// Since when that version is outdated.
    since: Option<Duration>,
}

impl StallDetector {
    /// Notes the node's version and the leader's. Returns whether the node is stalled.
    pub(super) fn observe(&mut self, version: u64, leader_version: u64, now: Duration) -> bool {
        if version != self.version || version >= leader_version {
            *self = StallDetector {
                version,
                since: None,
            };
        }
        version < leader_version && now >= *self.since.get_or_insert(now) + STALLED_AFTER
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_that_stays_at_an_outdated_version_is_stalled() {
        let mut stall = StallDetector::default();
        let mut observe = |seconds, version, leader_version| {
            stall.observe(version, leader_version, Duration::from_secs(seconds))
        };

        assert!(!observe(0, 1, 1));
        assert!(!observe(60, 1, 2), "the cluster was idle");
        assert!(!observe(65, 2, 9), "it is behind, but moves");
        assert!(observe(70, 2, 9));
        assert!(!observe(71, 3, 9));
    }
}
