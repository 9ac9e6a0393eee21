//! Disk space that is allocated past the end of the log, for future entries.
//!
//! On a full disk, the only way out may be to delete a topic or shorten its retention. Both write an
//! entry to this log first. So space for many entries is allocated before it is needed, and part of it
//! is reserved for operations that free space ([`ReservedSpace::has_room`]).
//!
//! The blocks belong to the newest segment and lie past its end, so its length and content do not
//! change. On a file system that does not support this, the allocation does nothing but reports success.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use env::File;

/// The space to allocate: enough to delete thousands of topics.
pub(super) const AHEAD_BYTES: u64 = 256 << 10;
/// The part of it that is reserved for operations that free space.
const FREEING_BYTES: u64 = 128 << 10;
/// More space is allocated when less than this is left.
const LOW_BYTES: u64 = 192 << 10;
/// The size of one allocation. If tmpfs runs out of space during an allocation, it keeps none of it, so
/// small steps get more.
const STEP_BYTES: u64 = 16 << 10;
/// An upper bound on the size of an entry without its records.
const ENTRY_OVERHEAD: u64 = 256;

/// The number of bytes allocated past the end of the log. The writer thread updates it, and the
/// controller reads it.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReservedSpace(Arc<AtomicU64>);

impl ReservedSpace {
    /// Whether the allocated space has room for an entry with `records_len` bytes of records.
    pub(crate) fn has_room(&self, records_len: u64, frees_space: bool) -> bool {
        needed(records_len, frees_space) <= self.0.load(Ordering::Acquire)
    }
}

/// The space that must be allocated before such an entry is proposed.
pub(crate) fn needed(records_len: u64, frees_space: bool) -> u64 {
    let kept = if frees_space { 0 } else { FREEING_BYTES };
    records_len.saturating_add(ENTRY_OVERHEAD + kept)
}

/// Allocates space in the newest segment.
#[derive(Debug, Default)]
pub(crate) struct Preallocator {
    ahead: ReservedSpace,
    /// The newest segment has blocks up to this position.
    end: u64,
}

impl Preallocator {
    pub(crate) fn new(ahead: ReservedSpace) -> Preallocator {
        Preallocator { ahead, end: 0 }
    }

    /// Starts over for a new segment.
    pub(crate) fn begin(&mut self) {
        self.end = 0;
    }

    /// Allocates `wanted` bytes past `len`, the current end of the segment, but at least the usual
    /// amount. On a full disk, it allocates as much as there is.
    pub(crate) fn top_up(&mut self, file: &dyn File, len: u64, wanted: u64) {
        self.end = self.end.max(len);
        if self.end - len < wanted.max(LOW_BYTES) {
            let goal = len.saturating_add(wanted.max(AHEAD_BYTES));
            while self.end < goal {
                // The first step only completes the segment's last block, which may need no space.
                let step = STEP_BYTES - self.end % STEP_BYTES;
                let step = if self.end == len { PAGE_BYTES - len % PAGE_BYTES } else { step };
                if file.allocate(self.end, step).is_err() {
                    break;
                }
                self.end += step;
            }
        }
        self.ahead.0.store(self.end - len, Ordering::Release);
    }

    /// Reports no allocated space, because waiting frames must be written first.
    pub(crate) fn block(&self) {
        self.ahead.0.store(0, Ordering::Release);
    }
}

/// The usual size of a block.
const PAGE_BYTES: u64 = 4096;
