//! Reads the batch headers of segments again, to rebuild the state of producers and transactions.

use std::sync::Arc;

use env::Disk;
use parking_lot::Mutex;
use records::{BatchHeader, EndTxnMarker, Offset};

use crate::error::LogError;
use crate::index::to_relative_offset;
use crate::producers::ProducerStates;
use crate::segment::{Segment, SegmentCache};
use crate::transactions::aborted::TxnIndexEntry;
use crate::transactions::unstable::UnstableTransactions;
use crate::validate::parse_end_txn_marker;
use crate::walk;

/// The state of producers and transactions at one point of a pass over the batches.
#[derive(Debug, Default)]
pub(crate) struct ProducerReplayState {
    pub producers: ProducerStates,
    pub unstable: UnstableTransactions,
    /// The transactions that were aborted during the pass.
    pub aborted: Vec<TxnIndexEntry>,
}

impl ProducerReplayState {
    /// Starts at `from`, where `producers` is the state of the producers.
    pub fn starting_at(
        from: Offset,
        producers: ProducerStates,
        log_start: Offset,
    ) -> ProducerReplayState {
        let unstable = UnstableTransactions::from_producers(from, &producers, log_start);
        ProducerReplayState {
            producers,
            unstable,
            aborted: Vec::new(),
        }
    }

    fn apply_batch(&mut self, header: &BatchHeader, marker: Option<EndTxnMarker>, now_ms: i64) {
        let change = self.producers.apply_batch(header, marker, now_ms);
        self.aborted
            .extend(change.and_then(|change| self.unstable.apply(change)));
    }
}

/// Whether the producer state can be rebuilt from the snapshot at `offset` and the batches after
/// it. That matters if later snapshots are lost. It cannot if the markers of the snapshot's open
/// transactions may be gone, because those would then stay open for ever. Retention may have
/// deleted them, or compaction, which may have reached every segment that ends at or before
/// `compacted_end`.
pub(crate) fn can_replay_from_snapshot(
    offset: Offset,
    producers: &ProducerStates,
    segments: &[Arc<Segment>],
    compacted_end: Option<Offset>,
) -> bool {
    let next_base_offset = segments
        .iter()
        .map(|segment| segment.base_offset)
        .find(|base_offset| *base_offset > offset);
    let may_be_compacted = next_base_offset
        .zip(compacted_end)
        .is_some_and(|(next_base_offset, end)| next_base_offset <= end);
    let may_lack_markers = may_be_compacted && producers.first_open_transaction().is_some();
    // The snapshot of the first segment is always used, because no earlier state exists.
    segments.first().is_some_and(|first| {
        first.base_offset == offset || (first.base_offset < offset && !may_lack_markers)
    })
}

/// Calls `visit` with the segment, header and position of every batch whose last offset is not
/// below `from`.
pub(crate) fn for_each_header(
    disk: &dyn Disk,
    cache: &Mutex<SegmentCache>,
    segments: &[Arc<Segment>],
    from: Offset,
    mut visit: impl FnMut(&Segment, &BatchHeader, u32) -> Result<(), LogError>,
) -> Result<(), LogError> {
    for segment in segments {
        let segment_end = segment.end();
        if segment_end.next_offset <= from || segment_end.size == 0 {
            continue;
        }

        let file = segment.file(disk, cache)?;
        let relative_offset = to_relative_offset(segment.base_offset, from);
        let hint = segment.with_index(disk, cache, from, |index| {
            index.floor_entry(relative_offset)
        })?;
        let mut walk = segment.headers_hinted(&*file, hint, 0, segment_end.size);
        while let Some((position, header)) = walk
            .next()
            .map_err(|error| error.into_log_error(&segment.path(), from))?
        {
            if header.last_offset() >= from {
                visit(segment, &header, position)?;
            }
        }
    }
    Ok(())
}

/// Applies the batches from the offset `from` up to `end` (exclusive) to the producer and
/// transaction state. Mostly reads only headers. Batches that begin or end a transaction are
/// verified, because a later repair of their bytes would not correct the state.
pub(crate) fn replay_producer_state(
    disk: &dyn Disk,
    cache: &Mutex<SegmentCache>,
    segments: &[Arc<Segment>],
    from: Offset,
    end: Offset,
    state: &mut ProducerReplayState,
    now_ms: i64,
) -> Result<(), LogError> {
    for_each_header(disk, cache, segments, from, |segment, header, position| {
        if header.producer_id.is_none() || header.base_offset < from || header.base_offset >= end {
            return Ok(());
        }

        let mut marker = None;
        if header.attributes.is_control() || state.producers.begins_transaction(header) {
            let mut bytes = vec![0; header.size_in_bytes()];
            segment
                .file(disk, cache)?
                .read_exact_at(&mut bytes, u64::from(position))
                .map_err(|error| LogError::io(&segment.path(), "read", error))?;

            let verified =
                records::Batch::parse(&bytes).and_then(|batch| batch.check_crc().map(|()| batch));
            let batch = verified.map_err(|error| {
                walk::damage_at(position, &error)
                    .into_log_error(&segment.path(), header.base_offset)
            })?;
            marker = header
                .attributes
                .is_control()
                .then(|| parse_end_txn_marker(&batch))
                .flatten();
        }

        state.apply_batch(header, marker, now_ms);
        Ok(())
    })
}
