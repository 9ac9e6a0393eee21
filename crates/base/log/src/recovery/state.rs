//! Restores the state of producers and transactions: from the newest snapshot that can be trusted,
//! and from the batches after it.
//!
//! A `.txnindex` file is written together with a snapshot, and trusted as far as that goes. Markers
//! after the snapshot are found by the same pass over the batches that restores the producers.

use std::sync::Arc;

use env::Disk;
use env::disk::DirEntry;
use parking_lot::Mutex;
use records::{BatchHeader, EndTxnMarker, Offset};

use super::Opening;
use crate::append::marker_of;
use crate::error::LogError;
use crate::index::relative;
use crate::log::Pending;
use crate::names;
use crate::producers::Producers;
use crate::segment::{Segment, Warm};
use crate::transactions::aborted::Entry;
use crate::transactions::ongoing::Ongoing;
use crate::transactions::{Transactions, read_file, rebuild};

/// The state of producers and transactions at one point of a pass over the batches.
#[derive(Debug, Default)]
pub(crate) struct Replayed {
    pub producers: Producers,
    pub ongoing: Ongoing,
    /// The transactions that were aborted during the pass.
    pub aborted: Vec<Entry>,
}

impl Replayed {
    /// Starts at `from`, where `producers` is the state of the producers.
    pub fn from(from: Offset, producers: Producers, log_start: Offset) -> Replayed {
        let ongoing = Ongoing::at(from, &producers, log_start);
        Replayed { producers, ongoing, aborted: Vec::new() }
    }

    fn enter(&mut self, header: &BatchHeader, marker: Option<EndTxnMarker>, now: i64) {
        let change = self.producers.enter(header, marker, now);
        self.aborted.extend(change.and_then(|change| self.ongoing.note(change)));
    }
}

impl Opening<'_> {
    /// Loads the last valid snapshot and applies the batches after it.
    pub(super) fn load_producers(
        &mut self,
        segments: &[Arc<Segment>],
        (log_start, log_end): (Offset, Offset),
    ) -> Result<(Producers, Transactions), LogError> {
        let now = self.env.clock.wall_ms();
        let entries = self
            .disk()
            .read_dir(self.dir)
            .map_err(|error| LogError::io(self.dir, "list", error))?;
        let mut snapshots: Vec<Offset> = entries
            .iter()
            .filter_map(|entry| match names::parse_segment_file(&entry.name) {
                Some((offset, names::SNAPSHOT)) => Some(offset),
                _ => None,
            })
            .collect();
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
                    Some(read) => {
                        chosen = Some(offset);
                        producers = read;
                        from = from.max(offset);
                    }
                    None => self.remove(&path)?,
                }
            } else if !segments.iter().any(|segment| segment.base == offset) {
                self.remove(&path)?;
            }
        }
        self.snapshot_at = chosen;
        let mut state = Replayed::from(from, producers, log_start);
        self.replay(segments, from, &mut state, now)?;
        let has_aborted = self.load_aborted(&entries, segments, from, &state.aborted)?;
        let Replayed { mut producers, ongoing, .. } = state;
        producers.expire(now, self.expiration_ms);
        producers.void_verifications();
        Ok((producers, Transactions::new(ongoing, has_aborted)))
    }

    /// Restores the lists of aborted transactions. `replayed` has those with markers from `from` on.
    /// Returns whether there are any.
    fn load_aborted(
        &mut self,
        entries: &[DirEntry],
        segments: &[Arc<Segment>],
        from: Offset,
        replayed: &[Entry],
    ) -> Result<bool, LogError> {
        let filed: Vec<Offset> = entries
            .iter()
            .filter_map(|entry| match names::parse_segment_file(&entry.name) {
                Some((base, names::TXN_INDEX)) => Some(base),
                _ => None,
            })
            .collect();
        if filed.is_empty() && replayed.is_empty() {
            return Ok(false);
        }
        for (at, segment) in segments.iter().enumerate() {
            let (base, next) = (segment.base, segment.extent().next);
            let is_active = at + 1 == segments.len();
            let has_file = filed.contains(&base);
            if next <= from && !is_active {
                if has_file {
                    segment.aborted.set_unread();
                }
                continue;
            }
            let mut list = match has_file && base < from {
                true => self.filed_before(segment, from)?,
                false => Vec::new(),
            };
            let is_here = |entry: &&Entry| (base..next).contains(&entry.transaction.last);
            list.extend(replayed.iter().filter(is_here));
            if list.is_empty() && has_file {
                // The markers that the file is about were lost or truncated.
                self.remove(&segment.sibling(names::TXN_INDEX))?;
            }
            if is_active || list.is_empty() {
                segment.aborted.set(list);
            } else {
                let list = Arc::new(list);
                segment.aborted.set_filed(&list);
                self.pending.insert(0, Pending::Aborted(segment.clone(), list));
            }
        }
        Ok(true)
    }

    /// The entries in a segment's file that the snapshot at `end` covers. Later ones may be about
    /// markers that were lost.
    fn filed_before(&self, segment: &Arc<Segment>, end: Offset) -> Result<Vec<Entry>, LogError> {
        let file = read_file(self.disk(), &segment.sibling(names::TXN_INDEX));
        // If the segment was larger, it was truncated since, perhaps by a version that does not know
        // the file.
        let size = segment.extent().size;
        let file = file.filter(|file| file.segment_size.is_none_or(|written| written <= size));
        let Some(file) = file else {
            return rebuild(self.disk(), &Mutex::default(), segment, end);
        };
        let is_covered = |entry: &Entry| (segment.base..end).contains(&entry.transaction.last);
        Ok(file.entries.into_iter().filter(is_covered).collect())
    }

    /// Applies the batches from `from` on. Schedules missing snapshots at the start of each
    /// segment, because once the segments before it are deleted, only the snapshot preserves the
    /// state of their producers.
    fn replay(
        &mut self,
        segments: &[Arc<Segment>],
        from: Offset,
        state: &mut Replayed,
        now: i64,
    ) -> Result<(), LogError> {
        let warm = Mutex::new(Warm::default());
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

/// Calls `see` with the segment, header and position of every batch whose last offset is not below
/// `from`.
pub(crate) fn each_header(
    disk: &dyn Disk,
    warm: &Mutex<Warm>,
    segments: &[Arc<Segment>],
    from: Offset,
    mut see: impl FnMut(&Segment, &BatchHeader, u32) -> Result<(), LogError>,
) -> Result<(), LogError> {
    for segment in segments {
        let extent = segment.extent();
        if extent.next <= from || extent.size == 0 {
            continue;
        }
        let file = segment.file(disk, warm)?;
        let at = relative(segment.base, from);
        let hint = segment.with_index(disk, warm, |index| index.entry_at(at))?;
        let mut walk = segment.headers_hinted(&*file, hint, 0, extent.size);
        while let Some((position, header)) =
            walk.next().map_err(|error| error.in_file(&segment.path(), from))?
        {
            if header.last_offset() >= from {
                see(segment, &header, position)?;
            }
        }
    }
    Ok(())
}

/// Applies the batches from `from` up to `end` (exclusive).
pub(crate) fn replay(
    disk: &dyn Disk,
    warm: &Mutex<Warm>,
    segments: &[Arc<Segment>],
    from: Offset,
    end: Offset,
    state: &mut Replayed,
    now: i64,
) -> Result<(), LogError> {
    each_header(disk, warm, segments, from, |segment, header, position| {
        if header.producer_id.is_none() || header.base_offset < from || header.base_offset >= end {
            return Ok(());
        }
        let mut marker = None;
        if header.attributes.is_control() {
            let mut bytes = vec![0; header.size_in_bytes()];
            segment
                .file(disk, warm)?
                .read_exact_at(&mut bytes, u64::from(position))
                .map_err(|error| LogError::io(&segment.path(), "read", error))?;
            marker = records::Batch::parse(&bytes).ok().and_then(|batch| marker_of(&batch));
        }
        state.enter(header, marker, now);
        Ok(())
    })
}
