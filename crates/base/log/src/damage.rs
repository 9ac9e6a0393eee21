//! A damaged range of a log, in offsets and in positions.

use std::ops::Range;
use std::path::Path;

use records::Offset;

use crate::names;

/// A damaged range of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DamagedRange {
    /// Base offset of the segment, which determines its file name.
    pub segment_base_offset: Offset,
    /// The position in the file at which the damage begins.
    pub position: u32,
    /// The position of the next valid batch, or the end of the file.
    pub end_position: u32,
    /// The first offset that cannot be read.
    pub start_offset: Offset,
    /// The offset at which reading can continue.
    pub end_offset: Offset,
    /// When the damage was found, in milliseconds since 1970.
    pub detected_at_ms: i64,
    /// What is wrong.
    pub what: String,
}

/// A damaged part of a segment's file, which reads skip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DamagedRegion {
    pub position: u32,
    pub end_position: u32,
    /// The first offset after the damaged part.
    pub end_offset: Offset,
}

impl std::fmt::Display for DamagedRange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let file = names::segment_file(self.segment_base_offset, names::LOG);
        write!(
            f,
            "file: {file} endPosition: {} firstOffset: {} endOffset: {} foundMs: {} damage: {}",
            self.end_position, self.start_offset, self.end_offset, self.detected_at_ms, self.what
        )
    }
}

impl DamagedRange {
    /// The offsets that cannot be read.
    pub(crate) fn offsets(&self) -> Range<Offset> {
        self.start_offset..self.end_offset
    }

    /// Logs an error that tells the operator about this damaged range of the partition in `dir`.
    /// Called once for each range, when it is found.
    pub(crate) fn log_error(&self, dir: &Path) {
        tracing::error!(
            file = %dir.join(names::segment_file(self.segment_base_offset, names::LOG)).display(),
            position = self.position, end_position = self.end_position,
            first_offset = %self.start_offset, end_offset = %self.end_offset, damage = self.what,
            "damaged records are quarantined and no longer served, all other records still are; check \
             the disk; unless another replica repairs them, keep a copy of the file and let consumers seek to the end offset"
        );
    }
}
