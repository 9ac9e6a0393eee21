//! How far the queue groups have got in one partition of stored events. It does no I/O.
//!
//! Each subject has a *next offset*: the group has had all earlier events of that subject. Progress
//! names no member, so a subject changes hands at its next offset. Every node's progress is true,
//! but may be old. Merging therefore keeps the higher offset of each subject.

use std::collections::{BTreeMap, BTreeSet};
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
    /// The groups without a head, so that a new group costs no pass over all others.
    #[serde(skip)]
    unstarted: BTreeSet<Arc<str>>,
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

    /// Adds a group that has not started. Returns false if the group is known.
    pub(crate) fn add_group(&mut self, group: &Arc<str>) -> bool {
        let is_new = !self.groups.contains_key(group);
        if is_new {
            self.groups.insert(group.clone(), GroupProgress::default());
            self.unstarted.insert(group.clone());
        }
        is_new
    }

    pub(crate) fn remove_group(&mut self, group: &str) {
        self.groups.remove(group);
        self.earlier.remove(group);
        self.unstarted.remove(group);
    }

    pub(crate) fn all_groups(&self) -> Vec<Arc<str>> {
        self.groups.keys().cloned().collect()
    }

    pub(crate) fn unstarted_groups(&self) -> Vec<Arc<str>> {
        self.unstarted.iter().cloned().collect()
    }

    /// A copy of the current progress of some groups.
    pub(crate) fn of_groups(&self, groups: &[Arc<str>]) -> PartitionProgress {
        let copy = |group: &Arc<str>| Some((group.clone(), self.groups.get(group)?.clone()));
        PartitionProgress {
            groups: groups.iter().filter_map(copy).collect(),
            ..PartitionProgress::new(self.epoch)
        }
    }

    /// What a leader collects of this node about some groups: their progress, and the earlier one
    /// of each group that has not started in this epoch.
    pub(crate) fn copies(&self, groups: &[Arc<str>]) -> Vec<PartitionProgress> {
        let earlier_copy = |group: &Arc<str>| {
            let (epoch, progress) = self.earlier.get(group)?;
            Some(PartitionProgress {
                groups: BTreeMap::from([(group.clone(), progress.clone())]),
                ..PartitionProgress::new(*epoch)
            })
        };
        let unstarted = groups
            .iter()
            .filter(|group| self.unstarted.contains(*group));
        let earlier = unstarted.filter_map(earlier_copy);
        earlier.chain([self.of_groups(groups)]).collect()
    }

    /// Returns whether the leader of `epoch` may change this progress. A newer leader replaces it,
    /// because the log may have been truncated since.
    pub(crate) fn accept_epoch(&mut self, epoch: i32) -> bool {
        if epoch > self.epoch {
            for (group, progress) in &mut self.groups {
                let replaced = std::mem::take(progress);
                if replaced.head.is_some() {
                    self.earlier.insert(group.clone(), (self.epoch, replaced));
                    self.unstarted.insert(group.clone());
                }
            }
            self.epoch = epoch;
        }
        epoch == self.epoch
    }

    /// Adds what another node knows about the groups that have members.
    pub(crate) fn merge(&mut self, other: &PartitionProgress) {
        for (group, other_progress) in &other.groups {
            if let Some(progress) = self.groups.get_mut(group) {
                progress.merge(other_progress);
                if progress.head.is_some() {
                    self.unstarted.remove(group);
                }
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
        self.unstarted.is_empty()
    }

    /// Starts those of the groups that have no position yet at `offset`.
    pub(crate) fn start_groups(&mut self, groups: &[Arc<str>], offset: i64) {
        for group in groups {
            if let Some(progress) = self.groups.get_mut(group) {
                progress.head.get_or_insert(offset);
                self.unstarted.remove(group);
            }
        }
    }

    /// Whether each group has had exactly the events below `offset`.
    pub(crate) fn are_all_at(&self, offset: i64) -> bool {
        self.groups
            .values()
            .all(|progress| progress.head == Some(offset) && progress.exceptions.is_empty())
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
