//! The election after a crash, which compares the logs as the broker's does.

use super::{Node, World, node_index};
use crate::machine::EpochHistory as _;

impl World {
    /// Elects the best log, if the partition waits for a comparison and enough replicas are back:
    /// two complete ones, or all if only one is complete.
    pub(super) fn elect_by_comparison(&mut self) {
        let version = self.controller.latest();
        let image = &version.image;
        if image.leader.is_some() || !image.election_state.needs_log_comparison {
            return;
        }

        let is_back = |node: &usize| self.nodes[*node].is_up && version.nodes[*node].1;
        let back = Vec::from_iter((0..self.nodes.len()).filter(is_back));
        let complete = Vec::from_iter(image.isr_and_elr().map(node_index).filter(is_back));
        let is_only_complete = image.isr_and_elr().count() == 1;
        if complete.len() < 2 && !(is_only_complete && back.len() == self.nodes.len()) {
            return;
        }

        let nodes = &self.nodes;
        let is_candidate = |node: &&usize| {
            complete.contains(node)
                || complete
                    .iter()
                    .any(|other| nodes[**node].contains_log_of(&nodes[*other]))
        };
        let rank = |node: &&usize| {
            let candidate = &nodes[**node];
            let keeps_committed = back.iter().all(|other| {
                candidate.common_end(&nodes[*other]) >= nodes[*other].replica.high_watermark().0
            });
            (
                keeps_committed,
                candidate.log.last_epoch(),
                candidate.log.end(),
            )
        };
        let Some(&winner) = back.iter().filter(is_candidate).max_by_key(rank) else {
            return;
        };

        // A replica syncs its log before it reports it.
        for node in back {
            self.sync(node);
        }
        self.controller.force_leader(winner);
        self.summary.comparisons += 1;
    }
}

impl Node {
    /// The offset at which two logs diverge, or the shorter one ends.
    fn common_end(&self, other: &Node) -> i64 {
        let start = self.log.start().max(other.log.start());
        let end = self.log.end().min(other.log.end());
        (start..end)
            .find(|offset| self.log.get(*offset) != other.log.get(*offset))
            .unwrap_or(end)
    }

    /// An empty log has no records to compare, so only one that is committed as far contains it.
    fn contains_log_of(&self, other: &Node) -> bool {
        let end = other.log.end();
        self.common_end(other) == end
            && (other.log.start() < end || self.replica.high_watermark().0 >= end)
    }
}
