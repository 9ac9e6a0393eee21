//! A commit: everything that was added since the last one is written as one entry and synced.
//!
//! One commit runs at a time. Its thread holds `writer` from the first byte written to the end of
//! the sync. Whatever is appended meanwhile goes into the next commit.
//!
//! Nothing is lost if the disk is full: the group is kept, and written before all later ones.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::MutexGuard;

use super::buffer::Buffer;
use super::entry::{HEADER_LEN, Header};
use super::member::Member;
use super::{Group, Journal, Pending, Writer};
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
        let mut writer = self.writer.lock();
        loop {
            self.commit_stuck_by(&mut writer)?;
            let mut pending = self.pending.lock();
            if pending.body.is_empty() && !pending.is_proof {
                return Ok(());
            }
            if writer.waits_for_filling(&pending) {
                drop(pending);
                self.filled.wait(&mut writer);
                continue;
            }
            let spare = std::mem::take(&mut writer.spare);
            let fresh = Pending::empty(pending.number + 1, spare);
            let taken = std::mem::replace(&mut *pending, fresh);
            let end = |member: &Arc<Member>| member.written.load(Ordering::Acquire);
            let ends = taken.members.iter().map(end).collect();
            drop(pending);
            return self.commit_group(&mut writer, Group { pending: taken, ends });
        }
    }

    /// Writes the group that a full disk kept from being written, if there is one. Callers that
    /// retry after an error must do this before they add anything, or the next entry would grow
    /// with each attempt.
    pub(crate) fn commit_stuck(&self) -> Result<(), LogError> {
        self.commit_stuck_by(&mut self.writer.lock())
    }

    fn commit_stuck_by(&self, writer: &mut MutexGuard<'_, Writer>) -> Result<(), LogError> {
        error::check_fence(&self.fence)?;
        while let Some(stuck) = &writer.stuck {
            if writer.waits_for_filling(&stuck.pending) {
                self.filled.wait(writer);
                error::check_fence(&self.fence)?;
            } else if let Some(stuck) = writer.stuck.take() {
                self.commit_group(writer, stuck)?;
            }
        }
        Ok(())
    }

    fn commit_group(&self, writer: &mut Writer, mut group: Group) -> Result<(), LogError> {
        let (written, Timing { took, ended_at }) =
            watched(&self.env, "commit", Some(&self.latency.syncs), || {
                self.write_entry(writer, &mut group.pending)
            });
        match written {
            Ok(grown) => self.room.take(grown),
            Err(error) if error.is_passing() => {
                // The next attempt overwrites whatever this one has written.
                if error.is_full() {
                    self.room.note_exhausted(&error);
                }
                writer.stuck = Some(group);
                return Err(error);
            }
            Err(error) => {
                self.fence(&error);
                return Err(error);
            }
        }
        for (member, end) in group.pending.members.iter().zip(group.ends) {
            if member.committed.swap(end, Ordering::AcqRel) < end {
                self.proof.add_member(member);
            }
        }
        let bytes = u64::try_from(group.pending.body.len()).unwrap_or(0);
        writer.written += bytes;
        self.budget.note_synced(bytes, took, ended_at);
        self.budget.note_commit(took);
        if group.pending.needs_proof {
            self.proof.add();
        }
        writer.keep(group.pending.body);
        Ok(())
    }

    /// Writes an entry and syncs it. Returns by how many bytes its file grew.
    fn write_entry(&self, writer: &mut Writer, pending: &mut Pending) -> Result<u64, LogError> {
        // `len_max` counts all definitions. Which of them are needed depends on the place.
        let place = writer.ring.place(&*self.env.disk, pending.len_max())?;
        if writer.defined.0 != place.turn {
            writer.defined = (place.turn, BTreeSet::new());
        }
        let mut definitions = Vec::new();
        for member in &pending.members {
            // A proof entry defines all of its partitions, so that it can be read alone. Later
            // entries do not rely on these definitions, so that damage to it costs nothing.
            if pending.is_proof || writer.defined.1.insert(member.number) {
                member.definition().put(&mut definitions);
            }
        }
        let len = HEADER_LEN + definitions.len() + pending.body.len();
        let header = Header {
            sequence: writer.next,
            life: self.life,
            len: u32::try_from(len).unwrap_or(u32::MAX),
            behind: 0,
            directory: self.directory,
        };
        let head = header.encode(&[&definitions, pending.body.bytes()]);
        match place.write(pending.body.pages(&[&head, &definitions])) {
            Ok(grown) => {
                writer.ring.note_written(&place, header, grown);
                writer.next += 1;
                Ok(grown)
            }
            Err(error) => {
                // The definitions in this entry may not have been written. Defining a partition
                // twice does no harm.
                writer.defined = (0, BTreeSet::new());
                Err(error)
            }
        }
    }

    /// Whether the next commit has to wait until a filling has ended.
    #[cfg(any(test, feature = "test-support"))]
    pub(crate) fn waits_for_filling(&self) -> bool {
        let writer = self.writer.lock();
        let stuck = writer.stuck.as_ref().map(|stuck| &stuck.pending);
        stuck.is_some_and(|stuck| writer.waits_for_filling(stuck))
            || writer.waits_for_filling(&self.pending.lock())
    }
}

impl Writer {
    /// Whether a filling is in progress while the entry would have to grow its file or begin
    /// another one. The zeros might then overwrite the entry.
    fn waits_for_filling(&self, pending: &Pending) -> bool {
        self.is_filling && self.ring.exceeds_filled(pending.len_max())
    }

    /// Keeps the buffer for the next commit, unless it is too large.
    fn keep(&mut self, mut body: Buffer) {
        if body.capacity() <= SPARE_BYTES_MAX.max(body.len().saturating_mul(SPARE_PART)) {
            body.clear();
            self.spare = body;
        }
    }
}
