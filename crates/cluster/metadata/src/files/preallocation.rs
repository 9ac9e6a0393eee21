//! Disk space that is allocated past the end of the log, for future entries.
//!
//! On a full disk, the only way out may be to delete a topic or shorten its retention. Both write
//! an entry to this log first. So space for many entries is allocated before it is needed, and part
//! of it is reserved for operations that free space ([`ReservedSpace::fits`]).
//!
//! The blocks belong to the newest segment and lie past its end, so its length and content do not
//! change. On a file system that does not support this, the allocation does nothing but reports
//! success.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use env::File;

/// The space to allocate: enough to delete thousands of topics.
pub(super) const PREALLOCATED_BYTES: u64 = 256 << 10;
/// The part of it that is reserved for operations that free space.
const CLEANUP_RESERVE_BYTES: u64 = 128 << 10;
/// More space is allocated when less than this is left.
const LOW_WATERMARK_BYTES: u64 = 192 << 10;
/// The size of one allocation. If tmpfs runs out of space during an allocation, it keeps none of
/// it, so small steps get more.
const STEP_BYTES: u64 = 16 << 10;
/// An upper bound on the size of an entry without its records.
const ENTRY_OVERHEAD: u64 = 256;

/// The number of bytes allocated past the end of the log. The writer thread updates it, and the
/// controller reads it.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReservedSpace(Arc<AtomicU64>);

impl ReservedSpace {
    /// Whether the allocated space has room for an entry with `records_len` bytes of records.
    pub(crate) fn fits(&self, records_len: u64, frees_space: bool) -> bool {
        required_bytes(records_len, frees_space) <= self.0.load(Ordering::Acquire)
    }
}

/// The space that must be allocated before such an entry is proposed.
pub(crate) fn required_bytes(records_len: u64, frees_space: bool) -> u64 {
    let reserve = if frees_space {
        0
    } else {
        CLEANUP_RESERVE_BYTES
    };
    records_len.saturating_add(ENTRY_OVERHEAD + reserve)
}

/// Allocates space in the newest segment.
#[derive(Debug, Default)]
pub(crate) struct Preallocator {
    reserved: ReservedSpace,
    /// The newest segment has blocks up to this position.
    end: u64,
}

impl Preallocator {
    pub(crate) fn new(reserved: ReservedSpace) -> Preallocator {
        Preallocator { reserved, end: 0 }
    }

    /// Starts over for a new segment.
    pub(crate) fn reset(&mut self) {
        self.end = 0;
    }

    /// Preallocates disk space past `segment_len`, the current end of the metadata log segment:
    /// `requested_bytes`, but at least `PREALLOCATED_BYTES`. Does nothing while enough is left. On
    /// a full disk, it allocates as much as there is.
    pub(crate) fn preallocate(&mut self, file: &dyn File, segment_len: u64, requested_bytes: u64) {
        self.end = self.end.max(segment_len);
        if self.end - segment_len < requested_bytes.max(LOW_WATERMARK_BYTES) {
            let target_end = segment_len.saturating_add(requested_bytes.max(PREALLOCATED_BYTES));
            while self.end < target_end {
                // The first step only completes the segment's last block, which may need no space.
                let step = STEP_BYTES - self.end % STEP_BYTES;
                let step = if self.end == segment_len {
                    PAGE_BYTES - segment_len % PAGE_BYTES
                } else {
                    step
                };
                if file.allocate(self.end, step).is_err() {
                    break;
                }
                self.end += step;
            }
        }
        // Tell the controller how much space is allocated; it proposes only entries that fit.
        self.reserved
            .0
            .store(self.end - segment_len, Ordering::Release);
    }

    /// Reports no allocated space, because waiting frames must be written first.
    pub(crate) fn report_no_space(&self) {
        self.reserved.0.store(0, Ordering::Release);
    }
}

/// The usual size of a block.
const PAGE_BYTES: u64 = 4096;
