//! Restores the state of producers and transactions: from the newest snapshot that can be trusted,
//! and from the batches after it.
//!
//! A `.txnindex` file is written together with a snapshot, and trusted as far as that goes. Markers
//! after the snapshot are found by the same pass over the batches that restores the producers.
//! Without the file, the markers before the snapshot stay unlisted until a reader needs them.

use std::collections::BTreeSet;
use std::sync::Arc;

use env::disk::DirEntry;
use parking_lot::Mutex;
use records::Offset;

use super::opening::Opening;
use crate::error::LogError;
use crate::log::unsynced::Pending;
use crate::names;
use crate::producers::Producers;
use crate::rescan::{ReplayState, can_resume, replay};
use crate::segment::{Extent, Segment, SegmentCache};
use crate::transactions::aborted::Entry;
use crate::transactions::search::{read_file, rebuild};
use crate::transactions::state::Transactions;

impl Opening<'_> {
    /// Loads the last valid snapshot and applies the batches after it.
    pub(super) fn load_producers(
        &mut self,
        segments: &[Arc<Segment>],
        log_start: Offset,
        log_end: Offset,
    ) -> Result<(Producers, Transactions), LogError> {
        let now = self.env.clock.wall_ms();
        let entries = self
            .disk()
            .read_dir(self.dir)
            .map_err(|error| LogError::io(self.dir, "list", error))?;
        let mut snapshots: Vec<Offset> = names::offsets_of(&entries, names::SNAPSHOT).collect();
        let compacted_to = self.is_compacted.then_some(self.durable);

        let mut from = segments.first().map_or(Offset::ZERO, |segment| segment.base);
        let mut producers = Producers::default();
        let mut chosen = None;
        while let Some(offset) = snapshots.pop() {
            let path = self.dir.join(names::segment_file(offset, names::SNAPSHOT));
            if offset > log_end || !self.trusts(offset) {
                self.remove(&path)?;
                continue;
            }
            if chosen.is_none() {
                match self.snapshot(offset) {
                    Some(read) if can_resume(offset, &read, segments, compacted_to) => {
                        chosen = Some(offset);
                        from = offset;
                        producers = read;
                    }
                    Some(_) if segments.iter().any(|segment| segment.base == offset) => {}
                    Some(_) | None => self.remove(&path)?,
                }
            } else if !segments.iter().any(|segment| segment.base == offset) {
                self.remove(&path)?;
            }
        }

        self.snapshot_at = chosen;
        let mut state = ReplayState::from(from, producers, log_start);
        self.replay(segments, from, &mut state, now)?;
        let has_aborted = self.load_aborted(&entries, segments, from, &state.aborted)?;
        let ReplayState { mut producers, ongoing, .. } = state;
        producers.expire(now, self.expiration_ms);
        producers.void_verifications();
        Ok((producers, Transactions::new(ongoing, has_aborted)))
    }

    /// Restores the lists of aborted transactions. `replayed` has those with markers from `from` on.
    /// Returns whether there may be any.
    fn load_aborted(
        &mut self,
        entries: &[DirEntry],
        segments: &[Arc<Segment>],
        from: Offset,
        replayed: &[Entry],
    ) -> Result<bool, LogError> {
        let filed: BTreeSet<Offset> = names::offsets_of(entries, names::TXN_INDEX).collect();
        let mut may_have_any = segments.len() > 1;
        for (at, segment) in segments.iter().enumerate() {
            let base = segment.base;
            let Extent { size, next } = segment.extent();
            let is_active = at + 1 == segments.len();
            let has_file = filed.contains(&base);
            if has_file && next <= from && !is_active {
                segment.aborted.set_unread();
                continue;
            }

            let path = segment.sibling(names::TXN_INDEX);
            let relies_on_file = has_file && base < from;
            // If the segment was larger, it was truncated since, perhaps by a version that does not know
            // the file.
            let file = relies_on_file.then(|| read_file(self.disk(), &path)).flatten();
            let file = file.filter(|(_, written)| *written <= size).map(|(entries, _)| entries);
            let mut list = match &file {
                None if relies_on_file => {
                    let segments = segments.get(..=at).unwrap_or_default();
                    rebuild(self.disk(), &Mutex::default(), segments, from)?
                }
                file => file.clone().unwrap_or_default(),
            };

            // Later entries may be about markers that were lost.
            list.retain(|entry| (base..from).contains(&entry.transaction.last));
            let is_here = |entry: &&Entry| (base..next).contains(&entry.transaction.last);
            list.extend(replayed.iter().filter(is_here));
            let is_void = has_file && list.is_empty() && file.as_ref() != Some(&list);
            if is_void {
                // The markers that the file is about were lost or truncated.
                self.remove(&path)?;
            }

            let unlisted = Some(from.min(next)).filter(|end| !has_file && *end > base);
            may_have_any |= !list.is_empty() || unlisted.is_some();
            let list = Arc::new(list);
            segment.aborted.set(list.clone(), unlisted);

            let is_due = !is_active || (relies_on_file && (is_void || file.is_none()));
            if is_due && unlisted.is_none() && size > 0 {
                if !is_active {
                    segment.aborted.set_filed(&list);
                }
                self.pending.insert(0, Pending::Aborted(segment.clone(), list));
            }
        }
        Ok(may_have_any)
    }

    /// Applies the batches from `from` on. Schedules missing snapshots at the start of each
    /// segment, because once the segments before it are deleted, only the snapshot preserves the
    /// state of their producers.
    fn replay(
        &mut self,
        segments: &[Arc<Segment>],
        from: Offset,
        state: &mut ReplayState,
        now: i64,
    ) -> Result<(), LogError> {
        let warm = Mutex::new(SegmentCache::default());
        for segment in segments {
            if segment.base > from {
                self.pending.push(Pending::Snapshot(segment.base, state.producers.encode()));
            }
            let segment = std::slice::from_ref(segment);
            replay(self.disk(), &warm, segment, from, Offset::MAX, state, now)?;
        }
        Ok(())
    }
}
