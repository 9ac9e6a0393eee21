//! Reads the batch headers of segments again, to rebuild the state of producers and transactions.

use std::sync::Arc;

use env::Disk;
use parking_lot::Mutex;
use records::{BatchHeader, EndTxnMarker, Offset};

use crate::error::LogError;
use crate::index::relative;
use crate::producers::Producers;
use crate::segment::{Segment, SegmentCache};
use crate::transactions::aborted::Entry;
use crate::transactions::ongoing::OngoingTransactions;
use crate::validate::marker_of;
use crate::walk;

/// The state of producers and transactions at one point of a pass over the batches.
#[derive(Debug, Default)]
pub(crate) struct ReplayState {
    pub producers: Producers,
    pub ongoing: OngoingTransactions,
    /// The transactions that were aborted during the pass.
    pub aborted: Vec<Entry>,
}

impl ReplayState {
    /// Starts at `from`, where `producers` is the state of the producers.
    pub fn from(from: Offset, producers: Producers, log_start: Offset) -> ReplayState {
        let ongoing = OngoingTransactions::at(from, &producers, log_start);
        ReplayState { producers, ongoing, aborted: Vec::new() }
    }

    fn enter(&mut self, header: &BatchHeader, marker: Option<EndTxnMarker>, now: i64) {
        let change = self.producers.enter(header, marker, now);
        self.aborted.extend(change.and_then(|change| self.ongoing.note(change)));
    }
}

/// Whether the producer state can be rebuilt from the snapshot at `offset` and the batches after it. That matters if later snapshots
/// are lost. It cannot if the markers of the snapshot's open transactions may be gone, because those would then stay open for ever.
/// Retention may have deleted them, or compaction, which may have reached every segment that ends at or before `compacted_to`.
pub(crate) fn can_resume(
    offset: Offset,
    producers: &Producers,
    segments: &[Arc<Segment>],
    compacted_to: Option<Offset>,
) -> bool {
    let next = segments.iter().map(|segment| segment.base).find(|base| *base > offset);
    let may_be_compacted = next.zip(compacted_to).is_some_and(|(next, end)| next <= end);
    let is_doubted = may_be_compacted && producers.first_open_transaction().is_some();
    // The snapshot of the first segment is always used, because no earlier state exists.
    segments
        .first()
        .is_some_and(|first| first.base == offset || (first.base < offset && !is_doubted))
}

/// Calls `see` with the segment, header and position of every batch whose last offset is not below
/// `from`.
pub(crate) fn each_header(
    disk: &dyn Disk,
    warm: &Mutex<SegmentCache>,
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

/// Applies the batches from `from` up to `end` (exclusive). Those that begin or end a transaction are checked, because
/// a later repair of their bytes would not correct the state.
pub(crate) fn replay(
    disk: &dyn Disk,
    warm: &Mutex<SegmentCache>,
    segments: &[Arc<Segment>],
    from: Offset,
    end: Offset,
    state: &mut ReplayState,
    now: i64,
) -> Result<(), LogError> {
    each_header(disk, warm, segments, from, |segment, header, position| {
        if header.producer_id.is_none() || header.base_offset < from || header.base_offset >= end {
            return Ok(());
        }

        let mut marker = None;
        if header.attributes.is_control() || state.producers.begins_transaction(header) {
            let mut bytes = vec![0; header.size_in_bytes()];
            segment
                .file(disk, warm)?
                .read_exact_at(&mut bytes, u64::from(position))
                .map_err(|error| LogError::io(&segment.path(), "read", error))?;

            let checked =
                records::Batch::parse(&bytes).and_then(|batch| batch.check_crc().map(|()| batch));
            let batch = checked.map_err(|error| {
                walk::damaged(position, &error).in_file(&segment.path(), header.base_offset)
            })?;
            marker = header.attributes.is_control().then(|| marker_of(&batch)).flatten();
        }

        state.enter(header, marker, now);
        Ok(())
    })
}
