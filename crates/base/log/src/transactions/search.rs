//! Finds the aborted transactions that a reader needs, and rebuilds lists that are missing or damaged.
//!
//! A list is rebuilt only if a transaction with records in the reader's range may have its marker there. Segments of
//! earlier releases and of Kafka have no usable file, and most of them have no transactions either. For those, a read
//! walks over the headers of its own range and nothing else.
//!
//! A rebuilt list is installed under the append lock, and the next sync writes it.

use std::path::Path;
use std::sync::Arc;

use env::Disk;
use parking_lot::Mutex;
use records::{BatchHeader, Offset};

use super::aborted::{AbortedTransaction, CachedList, Entry, IndexFile, collect};
use crate::error::LogError;
use crate::log::Log;
use crate::log::unsynced::Pending;
use crate::names;
use crate::producers::Producers;
use crate::rescan::{ReplayState, replay};
use crate::segment::{Segment, SegmentCache};
use crate::slice::Wait;

/// The maximum size of a `.txnindex` file.
const INDEX_FILE_MAX: u64 = 1 << 31;
/// The maximum size of a producer snapshot.
const SNAPSHOT_MAX: u64 = 64 << 20;

type List = Arc<Vec<Entry>>;

impl Log {
    /// Collects the aborted transactions with records in `from..to` from the segments' lists, beginning with the segment that has
    /// `from`. Loads or rebuilds lists if `wait` allows it. Stops once no later marker can matter.
    pub(super) fn search_aborted(
        &self,
        segments: &[Arc<Segment>],
        from: Offset,
        to: Offset,
        wait: Wait,
    ) -> Result<Vec<AbortedTransaction>, LogError> {
        let after = segments.partition_point(|segment| segment.base <= from);
        let Some(at) = after.checked_sub(1) else {
            // The segment was deleted after the reader found its records, and what is known of
            // aborted transactions with it.
            let log_start = self.log_start();
            let log_end = self.log_end();
            return Err(LogError::OutOfRange { offset: from, log_start, log_end });
        };

        let mut found = Vec::new();
        let mut used = Vec::new();
        let mut is_loaded = false;
        for (at, segment) in segments.iter().enumerate().skip(at) {
            let list = match segment.aborted.known(from, to) {
                CachedList::Nothing => continue,
                CachedList::List(list) => list,
                _ if segment.base >= to && self.have_ended(segment, to, wait) => break,
                _ if wait == Wait::Never => return Err(LogError::NotInMemory),
                CachedList::OnDisk | CachedList::Unlisted(_) => {
                    is_loaded = true;
                    self.load_aborted(segment, segments.get(..=at).unwrap_or_default(), from, to)?
                }
            };

            let is_over = collect(&list, from, to, &mut found);
            used.push(list);
            if is_over {
                break;
            }
        }

        if is_loaded {
            // The next read probably needs the same lists.
            self.warm.lock().keep_aborted(used);
        }
        Ok(found)
    }

    /// Whether the snapshot of a segment shows that no transaction from before `to` was open at its base offset.
    fn have_ended(&self, segment: &Segment, to: Offset, wait: Wait) -> bool {
        let read = || {
            let producers =
                (wait == Wait::ForDisk).then(|| snapshot(&*self.env.disk, segment))??;
            Some(producers.first_open_transaction().unwrap_or(Offset::MAX))
        };
        segment.aborted.first_open(read).is_some_and(|first| first >= to)
    }

    /// Loads or rebuilds the list of aborted transactions of `segment`, which is the last of `segments`. Returns an empty list if no
    /// transaction with records in `from..to` can end there.
    fn load_aborted(
        &self,
        segment: &Arc<Segment>,
        segments: &[Arc<Segment>],
        from: Offset,
        to: Offset,
    ) -> Result<List, LogError> {
        loop {
            let loaded = match segment.aborted.known(from, to) {
                CachedList::Nothing => Some(List::default()),
                CachedList::List(list) => Some(list),
                CachedList::OnDisk => self.read_aborted(segment),
                CachedList::Unlisted(_) if !self.may_end_in(segment, from, to)? => {
                    Some(List::default())
                }
                CachedList::Unlisted(end) => {
                    let earlier = rebuild(&*self.env.disk, &self.warm, segments, end)?;
                    self.complete_aborted(segment, earlier, end)
                }
            };
            if let Some(list) = loaded {
                return Ok(list);
            }
        }
    }

    /// Whether a transaction with records in `from..to` may have its marker in a segment.
    fn may_end_in(&self, segment: &Segment, from: Offset, to: Offset) -> Result<bool, LogError> {
        if from < segment.base && !self.have_ended(segment, to, Wait::ForDisk) {
            return Ok(true);
        }
        let ends_walk = |header: &BatchHeader| {
            header.attributes.is_transactional() || header.next_offset() >= to
        };
        let found = segment.find_header(&*self.env.disk, &self.warm, from, ends_walk)?;
        Ok(found
            .is_some_and(|header| header.attributes.is_transactional() && header.base_offset < to))
    }

    /// Reads the `.txnindex` file of a sealed segment. If it is damaged or does not match the segment, returns `None` and marks the
    /// list as one to rebuild from the batches.
    fn read_aborted(&self, segment: &Segment) -> Option<List> {
        let extent = segment.extent();
        let is_inside =
            |entry: &Entry| (segment.base..extent.next).contains(&entry.transaction.last);
        let file = read_file(&*self.env.disk, &segment.sibling(names::TXN_INDEX));
        let Some((entries, _)) =
            file.filter(|(entries, size)| *size == extent.size && entries.iter().all(is_inside))
        else {
            tracing::warn!(
                segment = %segment.path().display(),
                "the list of aborted transactions is damaged, has no checksum or does not match its \
                 segment; it is read from the records instead"
            );
            segment.aborted.set(List::default(), Some(extent.next));
            return None;
        };

        let list = Arc::new(entries);
        segment.aborted.set_filed(&list);
        Some(list)
    }

    /// Adds the markers before `end` to a segment's list. `None` if another reader was faster.
    fn complete_aborted(
        &self,
        segment: &Arc<Segment>,
        mut list: Vec<Entry>,
        end: Offset,
    ) -> Option<List> {
        let mut writer = self.writer.lock();
        let (later, unlisted) = segment.aborted.in_memory();
        if unlisted != Some(end) {
            return None;
        }

        list.extend(later.iter());
        let list = Arc::new(list);
        segment.aborted.set(list.clone(), None);

        // A quarantined marker is not in the list, and a repair may bring it back.
        if self.check_open().is_ok() && !self.is_short_of_room() && !segment.has_holes() {
            if !Arc::ptr_eq(segment, &writer.active) {
                segment.aborted.set_filed(&list);
            }
            writer.unsynced.pending.push(Pending::Aborted(segment.clone(), list.clone()));
        }
        Some(list)
    }

    /// A segment's list as far as it is known without reading batches, and the offset before which it lacks markers.
    pub(crate) fn aborted_of(&self, segment: &Segment) -> (List, Option<Offset>) {
        let filed = match segment.aborted.known(segment.base, Offset::MAX) {
            CachedList::List(list) => Some(list),
            CachedList::OnDisk => self.read_aborted(segment),
            CachedList::Nothing | CachedList::Unlisted(_) => None,
        };
        filed.map_or_else(|| segment.aborted.in_memory(), |list| (list, None))
    }
}

/// Reads the entries of a `.txnindex` file, and the size that its segment had. `None` if it is missing or damaged, or has no
/// checksum: a file that was cut at the end of an entry looks like one of Kafka.
pub(crate) fn read_file(disk: &dyn Disk, path: &Path) -> Option<(Vec<Entry>, u32)> {
    let file = IndexFile::decode(&disk.read(path, INDEX_FILE_MAX).ok()?).ok()?;
    Some((file.entries, file.segment_size?))
}

/// The state of the producers at a segment's base offset.
fn snapshot(disk: &dyn Disk, segment: &Segment) -> Option<Producers> {
    Producers::decode(&disk.read(&segment.sibling(names::SNAPSHOT), SNAPSHOT_MAX).ok()?, 0).ok()
}

/// Finds the aborted transactions whose markers are in the last of `segments` and before `end`. Reads the batch headers from
/// the last valid snapshot on, because a transaction may have begun in an earlier segment.
pub(crate) fn rebuild(
    disk: &dyn Disk,
    warm: &Mutex<SegmentCache>,
    segments: &[Arc<Segment>],
    end: Offset,
) -> Result<Vec<Entry>, LogError> {
    let Some((first, last)) = segments.first().zip(segments.last()) else { return Ok(Vec::new()) };
    let known = segments.iter().rev().find_map(|it| Some((it.base, snapshot(disk, it)?)));
    let (from, producers) = known.unwrap_or_else(|| (first.base, Producers::default()));
    let mut replayed = ReplayState::from(from, producers, from);
    replay(disk, warm, segments, from, end, &mut replayed, 0)?;
    replayed.aborted.retain(|entry| entry.transaction.last >= last.base);
    Ok(replayed.aborted)
}
