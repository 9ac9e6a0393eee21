//! Decides who may commit and read the offsets of a managed group. The shard stores them.
//!
//! A commit may cross the heartbeat that raises the member's epoch. An older epoch is therefore
//! accepted for partitions that the member has held since that epoch (KIP-1251).

use super::group::ManagedGroup;
use super::kind::GroupType;
use super::member::{AssignmentUnit, CurrentAssignment, ManagedMember, UnitSource};
use crate::error::GroupError;
use crate::request::{CommitOffsets, CommitTopic};
use std::sync::Arc;

impl GroupType {
    /// Whether members commit offsets for the units of a source. Only those units have an epoch.
    pub(super) fn commits_offsets_for(self, source: &UnitSource) -> bool {
        self != Self::Share && !matches!(source, UnitSource::Standby(_))
    }
}

impl ManagedGroup {
    /// Checks that the sender may commit these offsets, by its membership and its member epoch. An
    /// older epoch is accepted for partitions that the member has owned since that epoch
    /// (KIP-1251).
    pub(crate) fn validate_commit(&self, request: &CommitOffsets) -> Result<(), GroupError> {
        // A share group has no committed offsets.
        if self.group_type == GroupType::Share {
            return Err(GroupError::GroupIdNotFound);
        }

        let epoch = request.generation;
        let is_transactional = request.transaction.is_some();
        let is_anonymous = request.member_id.is_empty() && request.instance_id.is_none();
        // An administrator may commit for an empty group, and old transactional producers do not
        // name a member.
        if epoch < 0 && (self.is_empty() || (is_transactional && is_anonymous)) {
            return Ok(());
        }

        let member = self.membership.find(&request.member_id, None)?;
        let is_classic = member.profile.classic.is_some();
        if !is_classic && !is_transactional && !request.knows_member_epochs {
            return Err(GroupError::UnsupportedVersion);
        }

        let has_owned_all = || {
            request
                .topics
                .iter()
                .all(|topic| self.has_owned_since(member, topic, epoch))
        };
        let current_epoch = member.current.epoch;
        if (0..=current_epoch).contains(&epoch) && (epoch == current_epoch || has_owned_all()) {
            Ok(())
        // Classic members and older clients do not know `StaleMemberEpoch`.
        } else if is_classic || !request.knows_member_epochs {
            Err(GroupError::IllegalGeneration)
        } else {
            Err(GroupError::StaleMemberEpoch)
        }
    }

    /// Whether the member has owned all the committed partitions of `topic` since `epoch`. In a
    /// streams group, it owns a partition through the active task of a subtopology that reads the
    /// topic.
    fn has_owned_since(&self, member: &ManagedMember, topic: &CommitTopic, epoch: i32) -> bool {
        let CurrentAssignment {
            assigned, revoking, ..
        } = &member.current;
        let subtopologies = self
            .streams
            .subtopologies_by_topic
            .get(topic.topic.as_str())
            .into_iter()
            .flatten();
        let subtopologies =
            subtopologies.filter_map(|&index| self.streams.topology.subtopologies.get(index));
        let tasks =
            subtopologies.map(|subtopology| UnitSource::Active(Arc::clone(&subtopology.id)));
        let sources: Vec<UnitSource> = tasks.chain(topic.topic_id.map(UnitSource::Topic)).collect();
        topic.partitions.iter().all(|committed| {
            sources.iter().any(|source| {
                let unit = AssignmentUnit {
                    source: source.clone(),
                    partition: committed.partition,
                };
                assigned
                    .get(&unit)
                    .or(revoking.get(&unit))
                    .is_some_and(|&assigned_epoch| assigned_epoch <= epoch)
            })
        })
    }

    /// Checks that a member that fetches offsets exists and has the current member epoch.
    pub(crate) fn validate_fetch(&self, member_id: &str, epoch: i32) -> Result<(), GroupError> {
        let member = self.membership.find(member_id, None)?;
        match member.profile.classic {
            _ if epoch == member.current.epoch => Ok(()),
            Some(_) => Err(GroupError::IllegalGeneration),
            None => Err(GroupError::StaleMemberEpoch),
        }
    }

    /// Whether a member reads the topic, so that its offsets have to stay.
    pub(crate) fn is_subscribed(&self, topic: &str) -> bool {
        self.membership.index.topic_subscribers.contains_key(topic)
            || self
                .patterns
                .values()
                .any(|pattern| pattern.is_match(topic))
            || (!self.is_empty() && self.streams.subtopologies_by_topic.contains_key(topic))
    }
}
