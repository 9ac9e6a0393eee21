//! Turns a change of a partition into records, and maintains its eligible replicas (KIP-966).
//!
//! A replica that leaves the ISR stays eligible if too few replicas are left to commit anything.
//! The leader does not rely on its own settings for that: it commits nothing while the metadata
//! names an eligible replica. So every member of the ISR and every eligible replica has written all
//! committed records, and at most one of them has not synced them.
//!
//! Every change also passes the leadership from a replica that is demoted, drained or unable to
//! write to one that is in sync.

use records::LeaderEpoch;

use super::defaults::ControllerDefaults;
use super::mutant::{Mutant, is_injected};
use crate::ids::NodeId;
use crate::image::Image;
use crate::image::placement_control::LeaderPenalty;
use crate::image::topic::{PartitionImage, TopicImage};
use crate::node_list::NodeList;
use crate::record::MetadataRecord;

/// What a decision about partitions reads.
#[derive(Clone, Copy)]
pub(super) struct DecisionContext<'a> {
    pub(super) image: &'a Image,
    pub(super) defaults: &'a ControllerDefaults,
}

impl DecisionContext<'_> {
    /// The records that give a partition the state `next` in a new partition epoch; empty if
    /// nothing differs.
    ///
    /// Also moves the leadership away from a slow, drained or damaged replica, and recomputes the
    /// eligible leader replicas (ELR). `lost_replica` has lost records, so it is left out of the
    /// ELR.
    pub(super) fn change_partition(
        self,
        topic: &TopicImage,
        partition_index: i32,
        mut next: PartitionImage,
        lost_replica: Option<NodeId>,
    ) -> Vec<MetadataRecord> {
        let Some(before) = topic.partition(partition_index) else {
            return Vec::new();
        };
        if let Some(successor) = self.fitter_leader((topic, partition_index), before, &next) {
            set_leader(&mut next, Some(successor));
        }

        next.election_state.eligible =
            self.eligible_replicas(topic, partition_index, before, &next, lost_replica);
        // After a crash, the next election compares the replicas' logs. That is no longer needed
        // once there is a leader and the ELR is empty.
        next.election_state.needs_log_comparison &=
            next.leader.is_none() || !next.election_state.eligible.is_empty();
        // An unclean election may have lost records.
        if next.election_state.unclean_epoch != before.election_state.unclean_epoch {
            next.election_state.losses = next
                .election_state
                .losses
                .with_loss(next.election_state.unclean_epoch);
        }

        if next == *before {
            return Vec::new();
        }

        next.partition_epoch = before.partition_epoch + 1;
        let safety_records =
            next.election_state
                .change_records(&before.election_state, topic.id, partition_index);
        [MetadataRecord::partition_change(
            topic.id,
            partition_index,
            next,
        )]
        .into_iter()
        .chain(safety_records)
        .collect()
    }

    /// Why the replica of a partition on `node` should not lead, if there is a reason: the worse of
    /// damage to the replica and the state of its node.
    pub(super) fn leader_penalty(
        self,
        (topic, partition_index): (&TopicImage, i32),
        node: NodeId,
    ) -> LeaderPenalty {
        let replica_penalty = if self.image.is_damaged(node, topic.id, partition_index) {
            LeaderPenalty::Damaged
        } else {
            LeaderPenalty::None
        };
        replica_penalty.max(
            self.image
                .leader_penalty(node, topic.directory(partition_index, node)),
        )
    }

    /// The in-sync replica that takes over from a leader which is slow, drained, damaged or unable
    /// to write. `None` if the leader is fit, or no replica is fitter.
    ///
    /// The new leader must be in the ISR both `before` the change and after it, in `partition`.
    fn fitter_leader(
        self,
        topic_partition: (&TopicImage, i32),
        before: &PartitionImage,
        partition: &PartitionImage,
    ) -> Option<NodeId> {
        let current_penalty = Some(self.leader_penalty(topic_partition, partition.leader?))
            .filter(|penalty| *penalty > LeaderPenalty::None)?;
        let may_lead = |node: &NodeId| {
            partition.isr.contains(node) && before.isr.contains(node) && self.image.is_alive(*node)
        };
        let best = partition
            .replicas
            .iter()
            .copied()
            .filter(may_lead)
            .min_by_key(|node| self.leader_penalty(topic_partition, *node))?;
        (self.leader_penalty(topic_partition, best) < current_penalty).then_some(best)
    }

    /// The records that move the leadership away from `node` wherever another in-sync replica is
    /// fitter to lead.
    pub(super) fn move_leaders_from(self, node: NodeId) -> Vec<MetadataRecord> {
        let mut records = Vec::new();
        for topic in self.image.topics_by_id() {
            for (partition_index, partition) in (0..)
                .zip(&topic.partitions)
                .filter(|(_, partition)| partition.leader == Some(node))
            {
                // `change_partition` picks the fitter leader.
                records.extend(self.change_partition(
                    topic,
                    partition_index,
                    partition.clone(),
                    None,
                ));
            }
        }
        records
    }

    /// The eligible leader replicas (KIP-966) of a partition that changes from `before` to `next`:
    /// those that had all committed records and are outside the new ISR, except `lost_replica`.
    ///
    /// Empty after an unclean election, and if the new ISR is large enough to commit records
    /// without them. `is_injected` is false outside tests, which use it to plant bugs.
    fn eligible_replicas(
        self,
        topic: &TopicImage,
        partition_index: i32,
        before: &PartitionImage,
        next: &PartitionImage,
        lost_replica: Option<NodeId>,
    ) -> NodeList {
        let is_unclean = next.election_state.unclean_epoch != before.election_state.unclean_epoch;
        // If the election compared the logs, the other ISR and ELR members still have all committed
        // records.
        let were_logs_compared =
            next.election_state.log_comparison_epoch == next.election_state.unclean_epoch;
        if is_unclean && !were_logs_compared {
            return NodeList::default();
        }

        let lost_replica = lost_replica.filter(|_| !is_injected(Mutant::LostReplicaStaysEligible));
        let is_outside_isr = |node: &NodeId| {
            next.replicas.contains(node) && !next.isr.contains(node) && Some(*node) != lost_replica
        };
        let outside_isr: NodeList = before.isr_and_elr().filter(is_outside_isr).collect();
        let can_commit = || {
            next.leader.is_some()
                && next.isr.len()
                    >= self
                        .defaults
                        .min_in_sync(self.image, topic, partition_index)
        };
        if outside_isr.is_empty() || can_commit() || is_injected(Mutant::NobodyIsEligible) {
            return NodeList::default();
        }
        outside_isr
    }

    /// The records that clear the eligible leader replicas (ELR) of partitions whose ISR is large
    /// enough since `min.insync.replicas` was lowered.
    pub(super) fn recompute_eligible_replicas(self) -> Vec<MetadataRecord> {
        let mut records = Vec::new();
        for topic in self.image.topics_by_id() {
            for (partition_index, partition) in (0..).zip(&topic.partitions) {
                if !partition.election_state.eligible.is_empty() {
                    // `change_partition` recomputes the ELR, and returns no record if it is
                    // unchanged.
                    records.extend(self.change_partition(
                        topic,
                        partition_index,
                        partition.clone(),
                        None,
                    ));
                }
            }
        }
        records
    }
}

/// Sets the leader of a partition, and begins a new leader epoch even if the leader stays the same.
pub(super) fn set_leader(partition: &mut PartitionImage, leader: Option<NodeId>) {
    partition.leader = leader;
    partition.leader_epoch = LeaderEpoch(partition.leader_epoch.0 + 1);
}
