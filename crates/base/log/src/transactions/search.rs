//! Finds the aborted transactions that a reader needs, and rebuilds lists that are missing or
//! damaged.
//!
//! A list is rebuilt only if a transaction with records in the reader's range may have its marker
//! there. Segments of earlier releases and of Kafka have no usable file, and most of them have no
//! transactions either. For those, a read walks over the headers of its own range and nothing else.
//!
//! A rebuilt list is installed under the append lock, and the next sync writes it.

use std::path::Path;
use std::sync::Arc;

use env::Disk;
use parking_lot::Mutex;
use records::{BatchHeader, Offset};

use super::aborted::{
    AbortedTransaction, CachedAborted, TxnIndexEntry, TxnIndexFile, collect_aborted,
};
use crate::error::LogError;
use crate::log::Log;
use crate::log::unsynced::PendingFile;
use crate::names;
use crate::producers::ProducerStates;
use crate::rescan::{ProducerReplayState, replay_producer_state};
use crate::segment::{Segment, SegmentCache};
use crate::slice::DiskWait;

/// The maximum size of a `.txnindex` file.
const INDEX_FILE_BYTES_MAX: u64 = 1 << 31;
/// The maximum size of a producer snapshot.
const SNAPSHOT_BYTES_MAX: u64 = 64 << 20;

type AbortedList = Arc<Vec<TxnIndexEntry>>;

impl Log {
    /// Collects the aborted transactions with records in `from..to` from the segments' transaction
    /// indexes, beginning with the segment that has `from`. Loads or rebuilds an index if `wait`
    /// allows it. Stops once no later marker can matter.
    pub(super) fn search_aborted(
        &self,
        segments: &[Arc<Segment>],
        from: Offset,
        to: Offset,
        wait: DiskWait,
    ) -> Result<Vec<AbortedTransaction>, LogError> {
        let next_index = segments.partition_point(|segment| segment.base_offset <= from);
        let Some(first_index) = next_index.checked_sub(1) else {
            // The segment was deleted after the reader found its records, and what is known of
            // aborted transactions with it.
            let log_start = self.log_start();
            let log_end = self.log_end();
            return Err(LogError::OutOfRange {
                offset: from,
                log_start,
                log_end,
            });
        };

        let mut aborted = Vec::new();
        let mut used_lists = Vec::new();
        let mut has_loaded = false;
        for (index, segment) in segments.iter().enumerate().skip(first_index) {
            let list = match segment.txn_index.lookup_cached(from, to) {
                CachedAborted::NoneInRange => continue,
                CachedAborted::List(list) => list,
                _ if segment.base_offset >= to && self.all_ended_before(segment, to, wait) => break,
                _ if wait == DiskWait::Never => return Err(LogError::NotInMemory),
                CachedAborted::OnDisk | CachedAborted::Unindexed(_) => {
                    has_loaded = true;
                    self.load_aborted(
                        segment,
                        segments.get(..=index).unwrap_or_default(),
                        from,
                        to,
                    )?
                }
            };

            let is_complete = collect_aborted(&list, from, to, &mut aborted);
            used_lists.push(list);
            if is_complete {
                break;
            }
        }

        if has_loaded {
            // The next read probably needs the same lists.
            self.segment_cache.lock().retain_aborted_lists(used_lists);
        }
        Ok(aborted)
    }

    /// Whether the producer snapshot of a segment shows that no transaction from before the offset
    /// `to` was open at its base offset. False if that is unknown.
    fn all_ended_before(&self, segment: &Segment, to: Offset, wait: DiskWait) -> bool {
        let read_first_open = || {
            let producers =
                (wait == DiskWait::Allowed).then(|| read_snapshot(&*self.env.disk, segment))??;
            Some(producers.first_open_transaction().unwrap_or(Offset::MAX))
        };
        segment
            .txn_index
            .first_open_at_base(read_first_open)
            .is_some_and(|first_open| first_open >= to)
    }

    /// Loads the list of aborted transactions of `segment`, which is the last of `segments`, from
    /// its `.txnindex` file, or rebuilds it from the batches. Returns an empty list if no
    /// transaction with records in `from..to` can end there.
    fn load_aborted(
        &self,
        segment: &Arc<Segment>,
        segments: &[Arc<Segment>],
        from: Offset,
        to: Offset,
    ) -> Result<AbortedList, LogError> {
        loop {
            let loaded = match segment.txn_index.lookup_cached(from, to) {
                CachedAborted::NoneInRange => Some(AbortedList::default()),
                CachedAborted::List(list) => Some(list),
                CachedAborted::OnDisk => self.read_txn_index(segment),
                CachedAborted::Unindexed(_) if !self.may_have_marker_in(segment, from, to)? => {
                    Some(AbortedList::default())
                }
                CachedAborted::Unindexed(unindexed_end) => {
                    let earlier_entries = rebuild_aborted(
                        &*self.env.disk,
                        &self.segment_cache,
                        segments,
                        unindexed_end,
                    )?;
                    self.install_rebuilt_aborted(segment, earlier_entries, unindexed_end)
                }
            };
            // `None` means that the file was damaged or another reader has changed the list, so
            // look again.
            if let Some(list) = loaded {
                return Ok(list);
            }
        }
    }

    /// Whether a transaction with records in `from..to` may have its marker in this segment: one
    /// was still open at the segment's start, or the segment has a transactional batch in that
    /// range.
    fn may_have_marker_in(
        &self,
        segment: &Segment,
        from: Offset,
        to: Offset,
    ) -> Result<bool, LogError> {
        if from < segment.base_offset && !self.all_ended_before(segment, to, DiskWait::Allowed) {
            return Ok(true);
        }
        let ends_search = |header: &BatchHeader| {
            header.attributes.is_transactional() || header.next_offset() >= to
        };
        let last_header =
            segment.find_header(&*self.env.disk, &self.segment_cache, from, ends_search)?;
        Ok(last_header
            .is_some_and(|header| header.attributes.is_transactional() && header.base_offset < to))
    }

    /// Reads the `.txnindex` file of a sealed segment. If it is damaged or does not match the
    /// segment, returns `None` and marks the list as one to rebuild from the batches.
    fn read_txn_index(&self, segment: &Segment) -> Option<AbortedList> {
        let segment_end = segment.end();
        let is_inside = |entry: &TxnIndexEntry| {
            (segment.base_offset..segment_end.next_offset)
                .contains(&entry.transaction.marker_offset)
        };
        let file_content = read_txn_index_file(
            &*self.env.disk,
            &segment.path_with_extension(names::TXN_INDEX),
        );
        let Some((entries, _)) = file_content
            .filter(|(entries, size)| *size == segment_end.size && entries.iter().all(is_inside))
        else {
            tracing::warn!(
                segment = %segment.path().display(),
                "the list of aborted transactions is damaged, has no checksum or does not match its \
                 segment; it is read from the records instead"
            );
            segment
                .txn_index
                .set_in_memory(AbortedList::default(), Some(segment_end.next_offset));
            return None;
        };

        let list = Arc::new(entries);
        segment.txn_index.set_in_file(&list);
        Some(list)
    }

    /// Completes a segment's list of aborted transactions, which lacked the markers before
    /// `unindexed_end`, with the rebuilt entries in `list`. Schedules its `.txnindex` file for the
    /// next sync. `None` if another reader was faster.
    fn install_rebuilt_aborted(
        &self,
        segment: &Arc<Segment>,
        mut list: Vec<TxnIndexEntry>,
        unindexed_end: Offset,
    ) -> Option<AbortedList> {
        let mut writer = self.writer.lock();
        let (later_entries, current_unindexed_end) = segment.txn_index.in_memory();
        if current_unindexed_end != Some(unindexed_end) {
            return None;
        }

        list.extend(later_entries.iter());
        let list = Arc::new(list);
        segment.txn_index.set_in_memory(list.clone(), None);

        // The list of a damaged segment is not saved: it may lack a marker that a repair brings
        // back.
        if self.ensure_writable().is_ok() && !self.is_low_on_disk_space() && !segment.has_damage() {
            if !Arc::ptr_eq(segment, &writer.active_segment) {
                segment.txn_index.set_in_file(&list);
            }
            writer
                .unsynced
                .pending_files
                .push(PendingFile::TxnIndex(segment.clone(), list.clone()));
        }
        Some(list)
    }

    /// A segment's aborted transactions as far as they are known without reading batches, and the
    /// offset before which that list lacks markers, if any.
    pub(crate) fn known_aborted(&self, segment: &Segment) -> (AbortedList, Option<Offset>) {
        let complete_list = match segment
            .txn_index
            .lookup_cached(segment.base_offset, Offset::MAX)
        {
            CachedAborted::List(list) => Some(list),
            CachedAborted::OnDisk => self.read_txn_index(segment),
            CachedAborted::NoneInRange | CachedAborted::Unindexed(_) => None,
        };
        complete_list.map_or_else(|| segment.txn_index.in_memory(), |list| (list, None))
    }
}

/// Reads the entries of a `.txnindex` file, and the size that its segment had. `None` if it is
/// missing or damaged, or has no checksum: a file that was cut at the end of an entry looks like
/// one of Kafka.
pub(crate) fn read_txn_index_file(
    disk: &dyn Disk,
    path: &Path,
) -> Option<(Vec<TxnIndexEntry>, u32)> {
    let file = TxnIndexFile::decode(&disk.read(path, INDEX_FILE_BYTES_MAX).ok()?).ok()?;
    Some((file.entries, file.segment_size?))
}

/// The state of the producers at a segment's base offset.
fn read_snapshot(disk: &dyn Disk, segment: &Segment) -> Option<ProducerStates> {
    ProducerStates::decode(
        &disk
            .read(
                &segment.path_with_extension(names::SNAPSHOT),
                SNAPSHOT_BYTES_MAX,
            )
            .ok()?,
        0,
    )
    .ok()
}

/// Finds the aborted transactions whose markers are in the last of `segments` and before `end`.
/// Reads the batch headers from the last valid snapshot on, because a transaction may have begun in
/// an earlier segment.
pub(crate) fn rebuild_aborted(
    disk: &dyn Disk,
    cache: &Mutex<SegmentCache>,
    segments: &[Arc<Segment>],
    end: Offset,
) -> Result<Vec<TxnIndexEntry>, LogError> {
    let Some((first_segment, last_segment)) = segments.first().zip(segments.last()) else {
        return Ok(Vec::new());
    };
    let latest_snapshot = segments
        .iter()
        .rev()
        .find_map(|segment| Some((segment.base_offset, read_snapshot(disk, segment)?)));
    let (from, producers) =
        latest_snapshot.unwrap_or_else(|| (first_segment.base_offset, ProducerStates::default()));
    let mut state = ProducerReplayState::starting_at(from, producers, from);
    replay_producer_state(disk, cache, segments, from, end, &mut state, 0)?;
    state
        .aborted
        .retain(|entry| entry.transaction.marker_offset >= last_segment.base_offset);
    Ok(state.aborted)
}
