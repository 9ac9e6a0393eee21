//! Checks the batches of a read before they are served, so that damage stays on this node.
//!
//! The checksum covers a batch from its attributes on. A base offset must lie between those of the neighbouring batches,
//! and a leader epoch must be the one in the list of epochs. What this finds is a suspicion; [`crate::examine`] decides.

use std::sync::atomic::Ordering;

use bytes::BytesMut;
use env::disk::CachedOnly;
use records::{BatchHeader, Offset, batches};

use crate::error::LogError;
use crate::log::Log;
use crate::region::Region;
use crate::segment::Segment;
use crate::slice::{Slice, Wait};
use crate::walk::WalkError;

/// A thread that must not wait checks at most this much. It takes about as long as passing the work to another thread.
const INLINE_BYTES_MAX: usize = 128 << 10;

/// A read from the disk holds at most this much in memory, or one larger batch.
pub(crate) const COLD_BYTES_MAX: usize = 1 << 20;

impl Log {
    /// Verifies the checksums, offset order and leader epochs of the batches in `slice`, which is one region of `segment`. If they had
    /// to be read from the disk, the slice gets the bytes in place of the region, so that nobody reads them again.
    pub(crate) fn check(
        &self,
        segment: &Segment,
        slice: &mut Slice,
        wait: Wait,
    ) -> Result<(), LogError> {
        let [region] = slice.regions.as_mut_slice() else { return Ok(()) };
        let is_cold = !region.is_in_memory(region.len);
        if wait == Wait::Never && (is_cold || region.len > INLINE_BYTES_MAX) {
            return Err(LogError::NotInMemory);
        }

        let cached = CachedOnly(&*region.file);
        let file = if wait == Wait::Never { &cached } else { &*region.file };
        let start = u32::try_from(region.position).unwrap_or(u32::MAX);
        let stop = start.saturating_add(u32::try_from(region.len).unwrap_or(u32::MAX));
        let mut order = OrderCheck { log: self, end: segment.base };
        let mut check = || {
            let mut loaded = None;
            if is_cold {
                let bytes =
                    loaded.insert(region.load_uncached(region.len, BytesMut::new())?.bytes());
                for batch in batches(bytes) {
                    let header = batch.and_then(|batch| batch.check_crc().map(|()| batch.header));
                    order.add(
                        start,
                        &header.map_err(|error| WalkError::Damaged {
                            position: start,
                            what: error.to_string(),
                        })?,
                    )?;
                }
            } else {
                let mut walk = segment.batches(file, start, stop).in_steps_of(INLINE_BYTES_MAX);
                while let Some((position, batch)) = walk.next()? {
                    order.add(position, &batch.header)?;
                }
            }

            let extent = segment.extent();
            let following = match segment.headers(file, stop, extent.size).next() {
                Ok(Some((_, header))) => header.base_offset,
                Err(error @ WalkError::Io(_)) => return Err(error),
                // The header after the slice is not served now. If it is damaged, the next read reports it.
                Ok(None) | Err(WalkError::Damaged { .. }) => extent.next,
            };
            order.precedes(start, following).map(|()| loaded)
        };
        if let Some(bytes) = check().map_err(|error| segment.fault(error, slice.start))? {
            *region = Region::of(bytes);
        }
        Ok(())
    }
}

/// Checks the fields of consecutive batches that the checksum does not cover: base offset and leader epoch.
struct OrderCheck<'a> {
    log: &'a Log,
    /// The offset after the last batch.
    end: Offset,
}

impl OrderCheck<'_> {
    /// Checks that the batch at `position` does not overlap the previous one, and that it has the leader epoch that the log lists for
    /// its offset.
    fn add(&mut self, position: u32, header: &BatchHeader) -> Result<(), WalkError> {
        self.precedes(position, header.base_offset)?;
        self.end = header.next_offset();
        match self.log.epoch_of(header.base_offset) {
            Some(epoch)
                if epoch != header.leader_epoch
                    && !self.log.doubts_epochs.load(Ordering::Relaxed) =>
            {
                let what = format!("the leader epoch is {}, expected {epoch}", header.leader_epoch);
                Err(WalkError::Damaged { position, what })
            }
            Some(_) | None => Ok(()),
        }
    }

    fn precedes(&self, position: u32, offset: Offset) -> Result<(), WalkError> {
        in_order(position, self.end, offset)
    }
}

/// Fails if a batch that begins at `offset` cannot follow one that ends at `end`.
pub(crate) fn in_order(position: u32, end: Offset, offset: Offset) -> Result<(), WalkError> {
    if offset >= end {
        return Ok(());
    }
    Err(WalkError::Damaged {
        position,
        what: format!("offset {offset} follows a batch that ends at {end}"),
    })
}
