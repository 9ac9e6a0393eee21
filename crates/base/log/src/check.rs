//! Loads the batches of a read into memory and verifies them there, so that the reader gets the
//! very bytes that passed.
//!
//! The checksum covers a batch from its attributes on. A base offset must continue the previous
//! batch, or else leave room for the next one. A leader epoch must be the one in the list of
//! epochs. What this finds is a suspicion; [`crate::examine`] decides.

use bytes::Bytes;
use env::File;
use records::{BatchHeader, Offset, batches};

use crate::error::LogError;
use crate::index::relative;
use crate::log::Log;
use crate::page_cache::{is_cached, read_uncached};
use crate::region::Region;
use crate::segment::{Extent, Segment};
use crate::slice::{Slice, Wait};
use crate::walk::{WalkError, damaged, in_order, to_usize};

/// A thread that must not wait verifies at most this much. It takes about as long as passing the
/// work to another thread. Larger reads from the disk bypass the page cache.
const SMALL_BYTES_MAX: usize = 128 << 10;

/// A segment as one read sees it.
#[derive(Clone, Copy)]
pub(crate) struct SegmentView<'a> {
    pub segment: &'a Segment,
    /// Does not wait for the disk unless `wait` allows it.
    pub file: &'a dyn File,
    pub extent: Extent,
    pub wait: Wait,
}

/// The batch that a search has found. Its header is not verified yet.
pub(crate) struct Located {
    pub position: u32,
    pub header: BatchHeader,
    /// The position of the batch before it, if the search has passed one.
    pub previous_position: Option<u32>,
    /// The base offset that the batch has unless a gap precedes it.
    pub previous_end: Offset,
}

/// The batches at the beginning of a buffer that have passed.
#[derive(Clone, Copy)]
struct Intact {
    len: usize,
    next: Offset,
}

impl Log {
    /// Returns the batches from `first` up to the position `stop`. If one is damaged, returns those
    /// before it, and fails only if there are none.
    pub(crate) fn load_verified(
        &self,
        view: SegmentView<'_>,
        first: &Located,
        stop: u32,
    ) -> Result<Slice, LogError> {
        let start = first.header.base_offset;
        let position = u64::from(first.position);
        let len = to_usize(stop - first.position);
        let is_small = len <= SMALL_BYTES_MAX;
        if view.wait == Wait::Never && !is_small {
            return Err(LogError::NotInMemory);
        }

        let is_cold = view.wait == Wait::ForDisk && !is_cached(view.file, position, len);
        let loaded = if is_cold && !is_small {
            read_uncached(view.file, position, len)
        } else {
            read_buffered(view.file, position, len)
        };
        let bytes = loaded.map_err(|error| view.segment.fault(error.into(), start))?;

        let mut intact = Intact { len: 0, next: start };
        match self.verify(view, first.position, &bytes, &mut intact) {
            Ok(()) => {}
            Err(damage @ LogError::Damaged { .. }) if intact.len > 0 => self.suspect(damage),
            Err(error) => return Err(error),
        }

        Ok(Slice {
            start,
            next: intact.next,
            regions: vec![Region::of(bytes.slice(..intact.len))],
            disk_bytes: if is_cold { len } else { 0 },
        })
    }

    /// Verifies `bytes`, which were read at `start`, and advances `intact` up to the first damage.
    /// [`SegmentView::confirm`] has checked the base offset of the first batch.
    fn verify(
        &self,
        view: SegmentView<'_>,
        start: u32,
        bytes: &[u8],
        intact: &mut Intact,
    ) -> Result<(), LogError> {
        for batch in batches(bytes) {
            let position = start.saturating_add(u32::try_from(intact.len).unwrap_or(u32::MAX));
            let expected = intact.next;
            let fault = |error| view.segment.fault(error, expected);
            let batch = batch.map_err(|error| fault(damaged(position, &error)))?;
            batch.check_crc().map_err(|error| fault(damaged(position, &error)))?;

            let len = intact.len + batch.bytes.len();
            let header = &batch.header;
            if header.base_offset != expected {
                in_order(position, expected, header.base_offset).map_err(fault)?;
                match bytes.get(len..).and_then(|rest| BatchHeader::parse(rest).ok()) {
                    Some(next) => view.check_room(position, header, Some(&next)),
                    None => {
                        view.check_room(position, header, view.after(position, header)?.as_ref())
                    }
                }
                .map_err(fault)?;
            }

            self.check_epoch(view, position, header)?;
            *intact = Intact { len, next: header.next_offset() };
        }
        Ok(())
    }

    /// Fails if the batch contradicts the list of epochs, and no neighbour does. If one does too,
    /// the fault is in the list, which recovery may have rebuilt from a damaged batch.
    fn check_epoch(
        &self,
        view: SegmentView<'_>,
        position: u32,
        header: &BatchHeader,
    ) -> Result<(), LogError> {
        let listed_instead = |header: &BatchHeader| {
            self.epoch_of(header.base_offset).filter(|listed| *listed != header.leader_epoch)
        };
        let Some(listed) = listed_instead(header) else { return Ok(()) };
        let contradicts = |neighbour: Option<BatchHeader>| {
            neighbour.is_some_and(|neighbour| listed_instead(&neighbour).is_some())
        };
        if contradicts(view.after(position, header)?)
            || contradicts(self.header_before(view, position, header)?)
        {
            return Ok(());
        }

        let what = format!("the leader epoch is {}, expected {listed}", header.leader_epoch);
        Err(view.segment.fault(WalkError::Damaged { position, what }, header.base_offset))
    }

    /// The header before the batch at `position`, unless that is the first of its segment.
    fn header_before(
        &self,
        view: SegmentView<'_>,
        position: u32,
        header: &BatchHeader,
    ) -> Result<Option<BatchHeader>, LogError> {
        let SegmentView { segment, file, wait, .. } = view;
        let earlier = relative(segment.base, header.base_offset).saturating_sub(1);
        let hint = self.with_index(segment, wait, |index| index.entry_at(earlier))?;
        let mut walk = segment.headers_hinted(file, hint, 0, position);
        let mut last = None;
        while let Some((_, before)) =
            walk.next().map_err(|error| segment.fault(error, header.base_offset))?
        {
            last = Some(before);
        }
        Ok(last)
    }

    /// Queues the segment with this `damage` for examination, without failing the read that met it.
    pub(crate) fn suspect(&self, damage: LogError) {
        let _ = self.reporting_damage::<()>(Err(damage));
    }
}

impl SegmentView<'_> {
    /// Checks the base offset of the batch that a search for `from` has found. A gap before the
    /// batch is either the work of compaction, or damage in a header on one side of the gap.
    pub fn confirm(self, first: &Located, from: Offset) -> Result<(), LogError> {
        let Located { position, header, previous_position, previous_end } = first;
        if header.base_offset == *previous_end {
            return Ok(());
        }

        let fault = |error| self.segment.fault(error, from);
        in_order(*position, *previous_end, header.base_offset).map_err(fault)?;
        if let Some(previous) = previous_position.filter(|_| header.base_offset > from) {
            // The reader is about to skip offsets on the word of the previous batch's header.
            let mut walk = self.segment.batches(self.file, previous, *position).in_steps_of(0);
            walk.next().map_err(fault)?;
        }
        self.check_room(*position, header, self.after(*position, header)?.as_ref()).map_err(fault)
    }

    /// Fails if a batch reaches into the `next` one, or beyond the end of the segment.
    fn check_room(
        self,
        position: u32,
        header: &BatchHeader,
        next: Option<&BatchHeader>,
    ) -> Result<(), WalkError> {
        let limit = next.map_or(self.extent.next, |next| next.base_offset.min(self.extent.next));
        in_order(position, header.next_offset(), limit)
    }

    /// The header after the batch at `position`. `None` if there is none, or if it is damaged:
    /// the read that gets there reports that.
    fn after(self, position: u32, header: &BatchHeader) -> Result<Option<BatchHeader>, LogError> {
        let size = u32::try_from(header.size_in_bytes()).unwrap_or(u32::MAX);
        let mut walk =
            self.segment.headers(self.file, position.saturating_add(size), self.extent.size);
        match walk.next() {
            Ok(next) => Ok(next.map(|(_, next)| next)),
            Err(WalkError::Damaged { .. }) => Ok(None),
            Err(error) => Err(self.segment.fault(error, header.next_offset())),
        }
    }
}

fn read_buffered(file: &dyn File, position: u64, len: usize) -> std::io::Result<Bytes> {
    let mut bytes = vec![0; len];
    file.read_exact_at(&mut bytes, position)?;
    Ok(bytes.into())
}
