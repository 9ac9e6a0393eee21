//! Turns a change of a partition into records, and maintains its eligible replicas (KIP-966).
//!
//! A replica that leaves the ISR stays eligible if too few replicas are left to commit anything. The leader does not
//! rely on its own settings for that: it commits nothing while the metadata names an eligible replica. So every member
//! of the ISR and every eligible replica holds all committed records.
//!
//! Every change also passes the leadership from a replica that is demoted, drained or unable to write to one that is in sync.

use records::LeaderEpoch;

use super::defaults::Defaults;
use super::mutant::{Mutant, is_planted};
use crate::ids::NodeId;
use crate::image::Image;
use crate::image::steering::Reluctance;
use crate::image::topic::{PartitionImage, TopicImage};
use crate::node_list::NodeList;
use crate::record::MetadataRecord;

/// What a decision about partitions reads.
#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    pub(super) image: &'a Image,
    pub(super) defaults: &'a Defaults,
}

impl View<'_> {
    /// The records that give a partition the state `next` in a new partition epoch; none if nothing differs. `lost` is
    /// a replica that does not stay eligible.
    pub(super) fn change(
        self,
        topic: &TopicImage,
        number: i32,
        mut next: PartitionImage,
        lost: Option<NodeId>,
    ) -> Vec<MetadataRecord> {
        let Some(before) = topic.partition(number) else { return Vec::new() };
        if let Some(successor) = self.successor((topic, number), before, &next) {
            lead(&mut next, Some(successor));
        }

        next.safety.eligible = self.eligible(topic, number, before, &next, lost);
        next.safety.awaits_longest &= next.leader.is_none() || !next.safety.eligible.is_empty();
        if next.safety.forced_epoch != before.safety.forced_epoch {
            next.safety.losses = next.safety.losses.and(next.safety.forced_epoch);
        }

        if next == *before {
            return Vec::new();
        }

        next.partition_epoch = before.partition_epoch + 1;
        let safety = next.safety.records(&before.safety, topic.id, number);
        [MetadataRecord::partition_change(topic.id, number, next)]
            .into_iter()
            .chain(safety)
            .collect()
    }

    /// How unfit the replica of a partition on `node` is to lead.
    pub(super) fn reluctance(
        self,
        (topic, number): (&TopicImage, i32),
        node: NodeId,
    ) -> Reluctance {
        let least = if self.image.is_damaged(node, topic.id, number) {
            Reluctance::Damaged
        } else {
            Reluctance::None
        };
        least.max(self.image.reluctance(node, topic.directory(number, node)))
    }

    /// The in-sync replica that takes over from a leader which is demoted, drained, damaged or unable to write. `None` if the
    /// leader is fit, or no replica is fitter. The successor must be in the ISR both `before` the change and after it, in
    /// `partition`.
    fn successor(
        self,
        at: (&TopicImage, i32),
        before: &PartitionImage,
        partition: &PartitionImage,
    ) -> Option<NodeId> {
        let of_leader = Some(self.reluctance(at, partition.leader?))
            .filter(|reluctance| *reluctance > Reluctance::None)?;
        let may_lead = |node: &NodeId| {
            partition.isr.contains(node) && before.isr.contains(node) && self.image.is_alive(*node)
        };
        let best = partition
            .replicas
            .iter()
            .copied()
            .filter(may_lead)
            .min_by_key(|node| self.reluctance(at, *node))?;
        (self.reluctance(at, best) < of_leader).then_some(best)
    }

    /// The records that move the leadership away from `node` wherever another in-sync replica is less reluctant to lead.
    pub(super) fn relieve(self, node: NodeId) -> Vec<MetadataRecord> {
        let mut records = Vec::new();
        for topic in self.image.topics_by_id() {
            for (number, partition) in
                (0..).zip(&topic.partitions).filter(|(_, it)| it.leader == Some(node))
            {
                records.extend(self.change(topic, number, partition.clone(), None));
            }
        }
        records
    }

    /// The eligible replicas of a partition that changes from `before` to `next`: those that had all committed records and are
    /// outside the new ISR, except `lost`. Empty if the new ISR is large enough to commit records without them.
    fn eligible(
        self,
        topic: &TopicImage,
        number: i32,
        before: &PartitionImage,
        next: &PartitionImage,
        lost: Option<NodeId>,
    ) -> NodeList {
        let is_forced = next.safety.forced_epoch != before.safety.forced_epoch;
        // After a comparison, the other complete replicas still have all committed records.
        let is_compared = next.safety.compared_epoch == next.safety.forced_epoch;
        if is_forced && !is_compared {
            return NodeList::default();
        }

        let lost = lost.filter(|_| !is_planted(Mutant::LostReplicaStaysEligible));
        let is_outside_isr = |node: &NodeId| {
            next.replicas.contains(node) && !next.isr.contains(node) && Some(*node) != lost
        };
        let outside_isr: NodeList = before.complete().filter(is_outside_isr).collect();
        let commits = || {
            next.leader.is_some()
                && next.isr.len() >= self.defaults.min_in_sync(self.image, topic, number)
        };
        if outside_isr.is_empty() || commits() || is_planted(Mutant::NobodyIsEligible) {
            return NodeList::default();
        }
        outside_isr
    }

    /// Clears the eligible replicas of partitions that have enough in sync since `min.insync.replicas` was lowered.
    pub(super) fn review_eligible(self) -> Vec<MetadataRecord> {
        let mut records = Vec::new();
        for topic in self.image.topics_by_id() {
            for (number, partition) in (0..).zip(&topic.partitions) {
                if !partition.safety.eligible.is_empty() {
                    records.extend(self.change(topic, number, partition.clone(), None));
                }
            }
        }
        records
    }
}

/// Sets the leader of a partition, and begins a new leader epoch even if the leader stays the same.
pub(super) fn lead(partition: &mut PartitionImage, leader: Option<NodeId>) {
    partition.leader = leader;
    partition.leader_epoch = LeaderEpoch(partition.leader_epoch.0 + 1);
}
