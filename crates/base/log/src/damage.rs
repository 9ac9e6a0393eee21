//! A damaged range of a log, in offsets and in positions.

use std::path::Path;

use records::Offset;

use crate::names;

/// A damaged range of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// Base offset of the segment, which determines its file name.
    pub segment: Offset,
    /// The position in the file at which the damage begins.
    pub position: u32,
    /// The position of the next valid batch, or the end of the file.
    pub end_position: u32,
    /// The first offset that cannot be read.
    pub first: Offset,
    /// The offset at which reading can continue.
    pub end: Offset,
    /// When the damage was found, in milliseconds since 1970.
    pub found_ms: i64,
    /// What is wrong.
    pub what: String,
}

/// A damaged part of a segment, which reads skip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Hole {
    pub position: u32,
    pub end_position: u32,
    /// The first offset after the hole.
    pub end: Offset,
}

impl std::fmt::Display for Damage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let file = names::segment_file(self.segment, names::LOG);
        write!(
            f,
            "file: {file} endPosition: {} firstOffset: {} endOffset: {} foundMs: {} damage: {}",
            self.end_position, self.first, self.end, self.found_ms, self.what
        )
    }
}

impl Damage {
    /// Logs an error for the operator. Called once for each range, when it is found.
    pub(crate) fn report(&self, dir: &Path) {
        tracing::error!(
            file = %dir.join(names::segment_file(self.segment, names::LOG)).display(),
            position = self.position, end_position = self.end_position,
            first_offset = %self.first, end_offset = %self.end, damage = self.what,
            "damaged records are quarantined and no longer served, all other records still are; check \
             the disk; unless another replica repairs them, keep a copy of the file and let consumers seek to the end offset"
        );
    }
}
