//! A commit: everything that was added since the last one is written as one entry and synced.
//!
//! A commit has three steps. It gets its position in the ring under the lock `writer`, is written and synced without a lock, and ends
//! under the lock. So several can be under way, and the disk may finish them in any order.
//!
//! Invariants:
//! - An entry counts only when all entries before it are durable.
//! - An entry that begins or grows a file is under way alone.
//!
//! Nothing is lost if the disk is full: the groups are kept, and written again before all later ones.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::MutexGuard;
use records::Offset;

use super::buffer::Buffer;
use super::entry::{HEADER_LEN, Header};
use super::group::{Commit, Group, Pending, WrittenCommit};
use super::member::Member;
use super::ring::EntryLocation;
use super::{COMMITS_AT_ONCE, Journal, Writer};
use crate::error::{self, LogError};
use crate::timeline::{Timing, watched};

/// The buffer of a commit is kept for the next one, unless it is larger than this and the entry
/// filled less than 1/`SPARE_PART` of it.
const SPARE_BYTES_MAX: usize = 1 << 20;
const SPARE_PART: usize = 4;

impl Journal {
    /// Makes everything durable that was added by now. If the disk is full, it returns an error and
    /// keeps the data for a later commit. A caller that needs it durable now has to sync the
    /// segments.
    pub(crate) fn commit(&self) -> Result<(), LogError> {
        self.commit_through(self.last_group())
    }

    /// Writes the groups that a full disk kept from being written. Callers that retry after an error
    /// must do this before they add anything, or the next entry would grow with each attempt.
    pub(crate) fn commit_stuck(&self) -> Result<(), LogError> {
        let last = self.writer.lock().stuck.back().map_or(0, |group| group.pending.number);
        self.commit_through(last)
    }

    /// The time that the quickest of the last few commits took.
    pub(crate) fn commit_time(&self) -> Duration {
        self.writer.lock().times.into_iter().min().unwrap_or_default()
    }

    /// The number of the last group that has something to write.
    fn last_group(&self) -> u64 {
        let pending = self.pending.lock();
        pending.number - u64::from(pending.body.is_empty() && !pending.is_proof)
    }

    /// Writes entries, or waits for the threads that do, until the group with this number is durable.
    fn commit_through(&self, group: u64) -> Result<(), LogError> {
        let mut writer = self.writer.lock();
        loop {
            error::check_fence(&self.fence)?;
            if writer.durable_group >= group {
                return Ok(());
            }

            match self.begin(&mut writer, group)? {
                Some(commit) => {
                    let written = MutexGuard::unlocked(&mut writer, || self.write_entry(commit));
                    self.end(&mut writer, written)?;
                }
                None => self.changed.wait(&mut writer),
            }
        }
    }

    /// Begins a commit: takes the next group and assigns it an entry number and a position in the ring. Returns `None` if that group
    /// comes after `last_group` or has to wait. If no position can be had, the group is kept for a later attempt.
    fn begin(&self, writer: &mut Writer, last_group: u64) -> Result<Option<Commit>, LogError> {
        let Some(group) = self.take_group(writer, last_group) else { return Ok(None) };

        // `len_max` counts all definitions. Which of them are needed depends on the file that the entry goes into.
        let len_max = group.pending.len_max();
        let is_growing = writer.ring.exceeds_filled(len_max);
        let place = match writer.ring.place(&*self.env.disk, len_max) {
            Ok(place) => place,
            Err(error) => {
                self.note_failure(&error);
                writer.stuck.push_front(group);
                let frees_descriptor = writer.is_filling || !writer.under_way.is_empty();
                if error.is_too_many_open() && frees_descriptor {
                    return Ok(None);
                }
                return Err(error);
            }
        };

        let definitions = writer.define(&group.pending, &place);
        let len = HEADER_LEN + definitions.len() + group.pending.body.len();
        let header = Header {
            sequence: writer.next,
            life: self.life,
            len: u32::try_from(len).unwrap_or(u32::MAX),
            behind: u32::try_from(writer.under_way.len()).unwrap_or(u32::MAX),
            directory: self.directory,
        };

        writer.ring.advance(header);
        writer.next += 1;
        writer.under_way.push_back(None);
        writer.is_growing = is_growing;
        Ok(Some(Commit { header, definitions, group, place }))
    }

    /// Takes the oldest group that is not written yet: one whose write failed earlier, or else the pending one. Returns `None` if it
    /// comes after `last_group` or has to wait.
    fn take_group(&self, writer: &mut Writer, last_group: u64) -> Option<Group> {
        let may_begin = |next: &Pending| next.number <= last_group && writer.has_room_for(next);
        if let Some(stuck) = writer.stuck.front() {
            return if may_begin(&stuck.pending) { writer.stuck.pop_front() } else { None };
        }

        let mut pending = self.pending.lock();
        if !may_begin(&pending) {
            return None;
        }

        let fresh = Pending::empty(pending.number + 1, writer.spares.pop().unwrap_or_default());
        let taken = std::mem::replace(&mut *pending, fresh);
        let end = |member: &Arc<Member>| member.written.load(Ordering::Acquire);
        let ends = taken.members.iter().map(end).collect();
        Some(Group { pending: taken, ends })
    }

    /// Writes and syncs the entry. The caller holds no lock.
    fn write_entry(&self, mut commit: Commit) -> WrittenCommit {
        let (grown, timing) = watched(&self.env, "commit", Some(&self.latency.syncs), || {
            let body = &mut commit.group.pending.body;
            let head = commit.header.encode(&[&commit.definitions, body.bytes()]);
            commit.place.write(body.pages(&[&head, &commit.definitions]))
        });
        WrittenCommit { commit, grown, timing }
    }

    /// Ends a commit. Marks as durable every written entry whose predecessors all are, and requeues failed ones once no write is under
    /// way. Returns the result of this commit's write.
    fn end(&self, writer: &mut Writer, written: WrittenCommit) -> Result<(), LogError> {
        let result = written.grown.clone().map(drop).inspect_err(|error| self.note_failure(error));

        let later = usize::try_from(writer.next - 1 - written.commit.header.sequence).unwrap_or(0);
        if let Some(slot) = writer.under_way.iter_mut().nth_back(later) {
            *slot = Some(written);
        }
        writer.is_growing = false;
        self.changed.notify_all();

        while let Some(&Some(WrittenCommit { grown: Ok(grown), .. })) = writer.under_way.front()
            && let Some(Some(first)) = writer.under_way.pop_front()
        {
            self.count_durable(writer, first, grown);
        }
        if writer.under_way.iter().all(Option::is_some) && self.fence.get().is_none() {
            writer.rewind();
        }
        result
    }

    /// Counts an entry as durable, once all entries before it are. Its file has grown by `grown` bytes.
    fn count_durable(&self, writer: &mut Writer, written: WrittenCommit, grown: u64) {
        let Commit { header, group, place, .. } = written.commit;
        writer.ring.note_written(&place, header, grown);
        writer.durable_group = group.pending.number;
        self.room.take(grown);

        // This comes first, because an acknowledgement may follow as soon as `committed` rises.
        let ends = group.pending.members.iter().zip(&group.ends);
        let ends = ends.map(|(member, end)| (&**member, Offset(*end)));
        self.durable_ends.record_entry(header.sequence, ends);

        for (member, end) in group.pending.members.iter().zip(group.ends) {
            if member.committed.swap(end, Ordering::AcqRel) < end {
                self.proof.add_member(member);
            }
        }
        if group.pending.needs_proof {
            self.proof.add();
        }

        let Timing { took, ended_at } = written.timing;
        let bytes = u64::try_from(group.pending.body.len()).unwrap_or(0);
        writer.written += bytes;
        writer.times.copy_within(1.., 0);
        let [.., newest] = &mut writer.times;
        *newest = took;
        self.budget.note_synced(bytes, took, ended_at);
        self.budget.note_commit(took);
        writer.keep_spare(group.pending.body);
    }

    /// Reports a full disk. Fences the log directory for any error that is not transient.
    fn note_failure(&self, error: &LogError) {
        if error.is_full() {
            self.room.note_exhausted(error);
        } else if !error.is_passing() {
            self.fence(error);
        }
    }
}

/// The single steps, so that tests can choose their order.
#[cfg(any(test, feature = "test-support"))]
impl Journal {
    pub(crate) fn begin_commit(&self) -> Result<Option<Commit>, LogError> {
        error::check_fence(&self.fence)?;
        self.begin(&mut self.writer.lock(), self.last_group())
    }

    pub(crate) fn finish_commit(&self, commit: Commit) -> Result<(), LogError> {
        let written = self.write_entry(commit);
        self.end(&mut self.writer.lock(), written)
    }

    /// Whether the next commit has to wait until a filling has ended.
    pub(crate) fn waits_for_filling(&self) -> bool {
        let writer = self.writer.lock();
        let is_blocked = !writer.stuck.is_empty() || !writer.has_room_for(&self.pending.lock());
        writer.is_filling && is_blocked
    }
}

impl Writer {
    /// Whether a commit of this group may begin now.
    fn has_room_for(&self, pending: &Pending) -> bool {
        if self.draining > 0 || self.is_growing {
            return false;
        }
        if self.ring.exceeds_filled(pending.len_max()) {
            // The zeros of a filling might overwrite the entry.
            return self.under_way.is_empty() && !self.is_filling;
        }
        self.under_way.len() < COMMITS_AT_ONCE
            && self.under_way.iter().flatten().all(|written| written.grown.is_ok())
    }

    /// Encodes the definitions that the entry of `pending` needs: those of the partitions that are not yet defined in the file of
    /// `place`.
    fn define(&mut self, pending: &Pending, place: &EntryLocation) -> Vec<u8> {
        if self.defined_in_turn != place.turn {
            self.defined_in_turn = place.turn;
            self.defined = BTreeSet::new();
        }

        let mut definitions = Vec::new();
        for member in &pending.members {
            // A proof entry defines all of its partitions, so that it can be read alone. Later
            // entries do not rely on these definitions, so that damage to it costs nothing.
            if pending.is_proof || self.defined.insert(member.number) {
                member.definition().put(&mut definitions);
            }
        }
        definitions
    }

    /// If the oldest entry under way has failed, requeues it and all later ones, so that they are written again at the same position.
    fn rewind(&mut self) {
        let Some(Some(failed)) = self.under_way.front() else { return };
        self.next = failed.commit.header.sequence;
        // The definitions in these entries may not have been written. Defining a partition twice does no harm.
        self.defined.clear();
        self.ring.rewind(&failed.commit.place, self.under_way.len() > 1);

        for written in self.under_way.drain(..).flatten().rev() {
            self.stuck.push_front(written.commit.group);
        }
    }

    /// Keeps the buffer for a later commit, unless it is too large.
    fn keep_spare(&mut self, mut body: Buffer) {
        if body.capacity() <= SPARE_BYTES_MAX.max(body.len().saturating_mul(SPARE_PART)) {
            body.clear();
            self.spares.push(body);
        }
    }
}
