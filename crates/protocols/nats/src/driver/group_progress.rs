//! How far the queue groups have got in one partition of stored events. It does no I/O.
//!
//! Each subject has a *next offset*: the group has had all earlier events of that subject. Progress
//! names no member, so a subject changes hands at its next offset. Every node's progress is true,
//! but may be old. Merging therefore keeps the higher offset of each subject.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::limits::HELD_SUBJECTS_MAX;

/// The hash of a subject, which keeps progress small however long the subject is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct SubjectKey(u64);

/// The progress of all queue groups in one partition.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct PartitionProgress {
    /// The leader epoch in which the offsets are valid.
    pub epoch: i32,
    pub groups: BTreeMap<Arc<str>, GroupProgress>,
    /// Each group's progress under an earlier leader, with its epoch. A newer leader may not have
    /// collected it, because this node was fenced.
    #[serde(skip)]
    earlier: BTreeMap<Arc<str>, (i32, GroupProgress)>,
}

/// The progress of one queue group in one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GroupProgress {
    /// The next offset of all subjects without an exception. `None` until the group has started.
    head: Option<i64>,
    /// The subjects with another next offset. Those below `head` are *held* for a member.
    exceptions: BTreeMap<SubjectKey, i64>,
}

/// What one read of the log does for one group.
pub(crate) struct Pass {
    /// The first offset of the read.
    from: i64,
    /// The group's head, unless that has to stand still.
    movable_head: Option<i64>,
    /// The first event of each subject that no member has taken.
    held: BTreeMap<SubjectKey, i64>,
}

/// A hash that is equal on all nodes.
pub(crate) fn stable_hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(value)
}

impl SubjectKey {
    pub(crate) fn of(subject: &str) -> SubjectKey {
        SubjectKey(stable_hash(subject))
    }
}

impl PartitionProgress {
    /// The progress of no groups.
    pub(crate) fn new(epoch: i32) -> PartitionProgress {
        PartitionProgress {
            epoch,
            ..PartitionProgress::default()
        }
    }

    /// Forgets the groups for which `has_members` is false.
    pub(crate) fn retain_groups(&mut self, has_members: impl Fn(&str) -> bool) {
        self.groups.retain(|group, _| has_members(group));
        self.earlier.retain(|group, _| has_members(group));
    }

    /// What a leader collects of this node: this progress, and the earlier one of each group that
    /// has not started in this epoch.
    pub(crate) fn copies(&self) -> Vec<PartitionProgress> {
        let has_started = |group| {
            self.groups
                .get(group)
                .is_some_and(|now: &GroupProgress| now.head.is_some())
        };
        let earlier = self
            .earlier
            .iter()
            .filter(|(group, _)| !has_started(*group));
        let earlier = earlier.map(|(group, (epoch, progress))| PartitionProgress {
            groups: BTreeMap::from([(group.clone(), progress.clone())]),
            ..PartitionProgress::new(*epoch)
        });
        earlier.chain([self.clone()]).collect()
    }

    /// Returns whether the leader of `epoch` may change this progress. A newer leader replaces it,
    /// because the log may have been truncated since.
    pub(crate) fn accept_epoch(&mut self, epoch: i32) -> bool {
        if epoch > self.epoch {
            for (group, progress) in &mut self.groups {
                let replaced = std::mem::take(progress);
                if replaced.head.is_some() {
                    self.earlier.insert(group.clone(), (self.epoch, replaced));
                }
            }
            self.epoch = epoch;
        }
        epoch == self.epoch
    }

    /// Adds what another node knows about the groups that have members.
    pub(crate) fn merge(&mut self, other: &PartitionProgress) {
        for (group, progress) in &mut self.groups {
            if let Some(other_progress) = other.groups.get(group) {
                progress.merge(other_progress);
            }
        }
    }

    /// Moves all offsets back to `log_end`, after the log has lost its later records.
    pub(crate) fn truncate(&mut self, log_end: i64) {
        for progress in self.groups.values_mut() {
            for next in progress.exceptions.values_mut().chain(&mut progress.head) {
                *next = log_end.min(*next);
            }
            progress.remove_needless_exceptions();
        }
    }

    pub(crate) fn have_all_started(&self) -> bool {
        self.groups.values().all(|progress| progress.head.is_some())
    }

    /// Starts each group that has no position yet at `offset`.
    pub(crate) fn start_new_groups(&mut self, offset: i64) {
        for progress in self.groups.values_mut() {
            progress.head.get_or_insert(offset);
        }
    }

    /// Where to read new events. `None` if all groups wait for their members.
    pub(crate) fn head(&self) -> Option<i64> {
        self.groups
            .values()
            .filter_map(GroupProgress::movable_head)
            .max()
    }

    /// Where to read events that a group has not taken yet. It is the first such offset from
    /// `sweep_from` on, or else the first of all. So one stuck member starves no other.
    pub(crate) fn backlog(&self, sweep_from: i64) -> Option<i64> {
        let head = self.head();
        let cursors = self.groups.values().flat_map(|progress| {
            let lagging_head = progress.movable_head().filter(|own| Some(*own) < head);
            progress.held_offsets().chain(lagging_head)
        });
        cursors.min_by_key(|offset| (*offset < sweep_from, *offset))
    }
}

impl GroupProgress {
    /// Whether the group has had the event of `subject` at `offset`.
    pub(crate) fn has_had(&self, subject: SubjectKey, offset: i64) -> bool {
        Some(offset) < self.next_offset(subject)
    }

    /// Records that a member has taken an event, which was the next one of its subject.
    pub(crate) fn record_delivery(&mut self, subject: SubjectKey, offset: i64) {
        self.exceptions.insert(subject, offset + 1);
    }

    pub(crate) fn begin_pass(&self, from: i64) -> Pass {
        Pass {
            from,
            movable_head: self.movable_head(),
            held: BTreeMap::new(),
        }
    }

    /// Whether a pass has to deliver the event of `subject` at `offset`. It must not if it began
    /// after the subject's next offset, because the event could overtake an earlier one.
    pub(crate) fn is_due(&self, pass: &Pass, subject: SubjectKey, offset: i64) -> bool {
        let next = self.exceptions.get(&subject).copied().or(pass.movable_head);
        next.is_some_and(|next| (pass.from..=offset).contains(&next))
    }

    /// Ends a pass that has read up to `end`. Members have taken all its due events, except for
    /// those that it holds.
    pub(crate) fn finish_pass(&mut self, pass: Pass, end: i64) {
        let read = pass.from..end;
        for next in self.exceptions.values_mut() {
            if read.contains(next) {
                *next = end;
            }
        }
        if pass.movable_head.is_some_and(|head| read.contains(&head)) {
            self.head = Some(end);
        }
        self.exceptions.extend(pass.held);
        self.remove_needless_exceptions();
    }

    fn next_offset(&self, subject: SubjectKey) -> Option<i64> {
        self.exceptions.get(&subject).copied().or(self.head)
    }

    fn held_offsets(&self) -> impl Iterator<Item = i64> {
        let next_offsets = self.exceptions.values().copied();
        next_offsets.filter(|next| Some(*next) < self.head)
    }

    /// The head stands still while many subjects are held, which bounds their memory.
    fn movable_head(&self) -> Option<i64> {
        self.head
            .filter(|_| self.held_offsets().count() < HELD_SUBJECTS_MAX)
    }

    fn merge(&mut self, other: &GroupProgress) {
        let subjects = self.exceptions.keys().chain(other.exceptions.keys());
        let merged = subjects.filter_map(|&subject| {
            let next = self.next_offset(subject).max(other.next_offset(subject))?;
            Some((subject, next))
        });
        self.exceptions = merged.collect();
        self.head = self.head.max(other.head);
        self.remove_needless_exceptions();
    }

    fn remove_needless_exceptions(&mut self) {
        self.exceptions.retain(|_, next| Some(*next) != self.head);
    }
}

impl Pass {
    /// Leaves the event at `offset` and all later ones of its subject in the log.
    pub(crate) fn hold(&mut self, subject: SubjectKey, offset: i64) {
        let first = self.held.entry(subject).or_insert(offset);
        *first = offset.min(*first);
    }

    pub(crate) fn holds_events(&self) -> bool {
        !self.held.is_empty()
    }
}

#[cfg(test)]
mod tests;
