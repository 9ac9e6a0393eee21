//! Restores the state of producers and transactions: from the newest snapshot or resume point that
//! can be trusted, and from the batches after it.
//!
//! A `.txnindex` file is written together with a snapshot, and trusted as far as that goes. Markers
//! after the snapshot are found by the same pass over the batches that restores the producers.
//! Without the file, the markers before the snapshot stay unindexed until a reader needs them.

use std::collections::BTreeSet;
use std::sync::Arc;

use env::disk::DirEntry;
use parking_lot::Mutex;
use records::Offset;

use super::opening::LogRecovery;
use crate::error::LogError;
use crate::log::unsynced::PendingFile;
use crate::names;
use crate::producers::ProducerStates;
use crate::rescan::{ProducerReplayState, can_replay_from_snapshot, replay_producer_state};
use crate::segment::{Segment, SegmentCache, SegmentEnd};
use crate::transactions::aborted::TxnIndexEntry;
use crate::transactions::search::{read_txn_index_file, rebuild_aborted};
use crate::transactions::state::TransactionState;

impl LogRecovery<'_> {
    /// Restores the state of producers and transactions: loads the newest valid producer snapshot
    /// and applies the batches after it. Removes the snapshots that are untrusted or invalid, and
    /// those that are neither used nor at the start of a segment.
    pub(super) fn load_producers(
        &mut self,
        segments: &[Arc<Segment>],
        log_start: Offset,
        log_end: Offset,
    ) -> Result<(ProducerStates, TransactionState), LogError> {
        let now_ms = self.env.clock.wall_ms();
        let entries = self
            .disk()
            .read_dir(self.dir)
            .map_err(|error| LogError::io(self.dir, "list", error))?;
        let mut snapshot_offsets: Vec<Offset> =
            names::file_offsets(&entries, names::SNAPSHOT).collect();
        let compacted_end = self.is_compacted.then_some(self.durable_end);

        let mut replay_start = segments
            .first()
            .map_or(Offset::ZERO, |segment| segment.base_offset);
        let mut producers = ProducerStates::default();
        let mut chosen_offset = None;
        while let Some(offset) = snapshot_offsets.pop() {
            let path = self.dir.join(names::segment_file(offset, names::SNAPSHOT));
            if offset > log_end || !self.trusts_files_before(offset) {
                self.remove_file(&path)?;
                continue;
            }
            if chosen_offset.is_none() {
                match self.read_snapshot(offset) {
                    Some(snapshot_state)
                        if can_replay_from_snapshot(
                            offset,
                            &snapshot_state,
                            segments,
                            compacted_end,
                        ) =>
                    {
                        chosen_offset = Some(offset);
                        replay_start = offset;
                        producers = snapshot_state;
                    }
                    Some(_) if segments.iter().any(|segment| segment.base_offset == offset) => {}
                    Some(_) | None => self.remove_file(&path)?,
                }
            } else if !segments.iter().any(|segment| segment.base_offset == offset) {
                self.remove_file(&path)?;
            }
        }

        self.snapshot_offset = chosen_offset;
        let later_point = self.used_resume_point.as_ref();
        let later_point = later_point.filter(|point| point.end_offset() > replay_start);
        let mut resumed_segment = None;
        if let Some(point) = later_point
            && let Ok(point_state) = ProducerStates::decode(&point.producers, now_ms)
        {
            replay_start = point.end_offset();
            producers = point_state;
            resumed_segment = Some(point.base_offset);
        }

        let mut state = ProducerReplayState::starting_at(replay_start, producers, log_start);
        self.replay_and_snapshot(segments, replay_start, &mut state, now_ms)?;
        let has_aborted = self.load_txn_indexes(
            &entries,
            segments,
            replay_start,
            resumed_segment,
            &state.aborted,
        )?;
        let ProducerReplayState {
            mut producers,
            unstable,
            ..
        } = state;
        producers.expire(now_ms, self.producer_expiration_ms);
        producers.invalidate_verifications();
        Ok((producers, TransactionState::new(unstable, has_aborted)))
    }

    /// Restores each segment's list of aborted transactions. Markers before `replay_start` come
    /// from the `.txnindex` files, which are read only where necessary. `replayed` has the
    /// transactions with later markers. Schedules missing or outdated files for the next sync.
    /// The segment with the base offset `resumed_segment` has no such markers before
    /// `replay_start`. Returns whether the log may have any aborted transactions.
    fn load_txn_indexes(
        &mut self,
        entries: &[DirEntry],
        segments: &[Arc<Segment>],
        replay_start: Offset,
        resumed_segment: Option<Offset>,
        replayed: &[TxnIndexEntry],
    ) -> Result<bool, LogError> {
        let indexed_segments: BTreeSet<Offset> =
            names::file_offsets(entries, names::TXN_INDEX).collect();
        let mut may_have_any = segments.len() > 1;
        for (index, segment) in segments.iter().enumerate() {
            let base_offset = segment.base_offset;
            let SegmentEnd {
                size,
                next_offset: end_offset,
            } = segment.end();
            let is_active = index + 1 == segments.len();
            let has_file = indexed_segments.contains(&base_offset);
            if has_file && end_offset <= replay_start && !is_active {
                segment.txn_index.set_file_unread();
                continue;
            }

            let path = segment.path_with_extension(names::TXN_INDEX);
            let has_earlier_markers =
                base_offset < replay_start && resumed_segment != Some(base_offset);
            let relies_on_file = has_file && has_earlier_markers;
            // If the segment was larger, it was truncated since, perhaps by a version that does not
            // know the file.
            let file_entries = relies_on_file
                .then(|| read_txn_index_file(self.disk(), &path))
                .flatten();
            let file_entries = file_entries
                .filter(|(_, size_at_write)| *size_at_write <= size)
                .map(|(entries, _)| entries);
            let mut aborted = match &file_entries {
                None if relies_on_file => {
                    let segments = segments.get(..=index).unwrap_or_default();
                    rebuild_aborted(self.disk(), &Mutex::default(), segments, replay_start)?
                }
                file_entries => file_entries.clone().unwrap_or_default(),
            };

            // Later entries may be about markers that were lost.
            aborted.retain(|entry| {
                (base_offset..replay_start).contains(&entry.transaction.marker_offset)
            });
            let ends_in_segment = |entry: &&TxnIndexEntry| {
                (base_offset..end_offset).contains(&entry.transaction.marker_offset)
            };
            aborted.extend(replayed.iter().filter(ends_in_segment));
            let is_file_outdated =
                has_file && aborted.is_empty() && file_entries.as_ref() != Some(&aborted);
            if is_file_outdated {
                // The markers that the file is about were lost or truncated.
                self.remove_file(&path)?;
            }

            // Without a file, the markers before the replay are unknown until a consumer needs
            // them.
            let unindexed_end = Some(replay_start.min(end_offset))
                .filter(|end| !has_file && has_earlier_markers && *end > base_offset);
            may_have_any |= !aborted.is_empty() || unindexed_end.is_some();
            let aborted = Arc::new(aborted);
            segment
                .txn_index
                .set_in_memory(aborted.clone(), unindexed_end);

            let needs_write =
                !is_active || (relies_on_file && (is_file_outdated || file_entries.is_none()));
            if needs_write && unindexed_end.is_none() && size > 0 {
                if !is_active {
                    segment.txn_index.set_in_file(&aborted);
                }
                self.pending_files
                    .insert(0, PendingFile::TxnIndex(segment.clone(), aborted));
            }
        }
        Ok(may_have_any)
    }

    /// Applies the batches from the offset `from` on to the producer and transaction state.
    /// Schedules missing snapshots at the start of each segment, because once the segments before
    /// it are deleted, only the snapshot preserves the state of their producers.
    fn replay_and_snapshot(
        &mut self,
        segments: &[Arc<Segment>],
        from: Offset,
        state: &mut ProducerReplayState,
        now_ms: i64,
    ) -> Result<(), LogError> {
        let cache = Mutex::new(SegmentCache::default());
        for segment in segments {
            if segment.base_offset > from {
                self.pending_files.push(PendingFile::Snapshot(
                    segment.base_offset,
                    state.producers.encode(),
                ));
            }
            let segment = std::slice::from_ref(segment);
            replay_producer_state(
                self.disk(),
                &cache,
                segment,
                from,
                Offset::MAX,
                state,
                now_ms,
            )?;
        }
        Ok(())
    }
}
