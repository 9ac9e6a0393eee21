//! Decides who may commit and read the offsets of a managed group. The shard stores them.
//!
//! A commit may cross the heartbeat that raises the member's epoch. An older epoch is therefore accepted
//! for partitions that the member has held since that epoch (KIP-1251).

use super::group::ManagedGroup;
use super::kind::Kind;
use super::member::{Member, Progress, Source, Unit};
use crate::error::GroupError;
use crate::request::{CommitOffsets, CommitTopic};
use std::sync::Arc;

impl Kind {
    /// Whether members commit offsets for the units of a source. Only those units have an epoch.
    pub(super) fn commits(self, source: &Source) -> bool {
        self != Self::Share && !matches!(source, Source::Standby(_))
    }
}

impl ManagedGroup {
    /// Checks that the sender may commit these offsets, by its membership and its member epoch.
    pub(crate) fn accept_commit(&self, request: &CommitOffsets) -> Result<(), GroupError> {
        if self.kind == Kind::Share {
            return Err(GroupError::GroupIdNotFound);
        }

        let epoch = request.generation;
        let is_transactional = request.transaction.is_some();
        let is_anonymous = request.member_id.is_empty() && request.instance_id.is_none();
        if epoch < 0 && (self.is_empty() || (is_transactional && is_anonymous)) {
            return Ok(());
        }

        let member = self.roster.find(&request.member_id, None)?;
        let is_classic = member.profile.classic.is_some();
        if !is_classic && !is_transactional && !request.knows_member_epochs {
            return Err(GroupError::UnsupportedVersion);
        }

        let has_held = || request.topics.iter().all(|topic| self.has_held(member, topic, epoch));
        let current = member.progress.epoch;
        if (0..=current).contains(&epoch) && (epoch == current || has_held()) {
            Ok(())
        } else if is_classic || !request.knows_member_epochs {
            Err(GroupError::IllegalGeneration)
        } else {
            Err(GroupError::StaleMemberEpoch)
        }
    }

    /// Whether the member has held all the partitions since `epoch`.
    fn has_held(&self, member: &Member, topic: &CommitTopic, epoch: i32) -> bool {
        let Progress { assigned, revoking, .. } = &member.progress;
        let readers = self.streams.readers.get(topic.topic.as_str()).into_iter().flatten();
        let readers = readers.filter_map(|&index| self.streams.topology.subtopologies.get(index));
        let tasks = readers.map(|sub| Source::Active(Arc::clone(&sub.id)));
        let sources: Vec<Source> = tasks.chain(topic.topic_id.map(Source::Topic)).collect();
        topic.partitions.iter().all(|committed| {
            sources.iter().any(|source| {
                let unit = Unit { source: source.clone(), partition: committed.partition };
                assigned.get(&unit).or(revoking.get(&unit)).is_some_and(|&since| since <= epoch)
            })
        })
    }

    /// Checks that a member that fetches offsets exists and has the current member epoch.
    pub(crate) fn accept_fetch(&self, member_id: &str, epoch: i32) -> Result<(), GroupError> {
        let member = self.roster.find(member_id, None)?;
        match member.profile.classic {
            _ if epoch == member.progress.epoch => Ok(()),
            Some(_) => Err(GroupError::IllegalGeneration),
            None => Err(GroupError::StaleMemberEpoch),
        }
    }

    /// Whether a member reads the topic, so that its offsets have to stay.
    pub(crate) fn is_subscribed(&self, topic: &str) -> bool {
        self.roster.index.names.contains_key(topic)
            || self.patterns.values().any(|pattern| pattern.is_match(topic))
            || (!self.is_empty() && self.streams.readers.contains_key(topic))
    }
}
