//! The logs in which a read has run into damage that nobody has examined yet.

use std::collections::BTreeSet;
use std::path::PathBuf;

use parking_lot::Mutex;
use records::Offset;

/// Segments in which a read found damage and that are yet to be examined.
#[derive(Debug, Default)]
pub(crate) struct SuspectSegments(pub(super) Mutex<BTreeSet<(PathBuf, Offset)>>);

impl SuspectSegments {
    /// Removes and returns one: the partition directory and the base offset of the segment.
    pub fn pop(&self) -> Option<(PathBuf, Offset)> {
        self.0.lock().pop_first()
    }
}
