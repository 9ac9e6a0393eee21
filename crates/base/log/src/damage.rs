//! A damaged range of a log, in offsets and in positions.

use std::ops::Range;
use std::path::Path;

use records::Offset;

use crate::names;

/// A damaged range of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[deprecated = "RN:pub:1451749:Damage:DamagedRange"]
pub struct Damage {
    /// Base offset of the segment, which determines its file name.
    #[deprecated = "RN:pub:4615570:segment:segment_base_offset"]
    pub segment: Offset,
    /// The position in the file at which the damage begins.
    pub position: u32,
    /// The position of the next valid batch, or the end of the file.
    pub end_position: u32,
    /// The first offset that cannot be read.
    #[deprecated = "RN:pub:5519110:first:start_offset"]
    pub first: Offset,
    /// The offset at which reading can continue.
    #[deprecated = "RN:pub:4564478:end:end_offset"]
    pub end: Offset,
    /// When the damage was found, in milliseconds since 1970.
    #[deprecated = "RN:pub:6623203:found_ms:detected_at_ms"]
    pub found_ms: i64,
    /// What is wrong.
    pub what: String,
}

/// A damaged part of a segment's file, which reads skip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DamagedRegion {
    pub position: u32,
    pub end_position: u32,
    /// The first offset after the damaged part.
    #[deprecated = "RN:pub:7696295:end:end_offset"]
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
    /// The offsets that cannot be read.
    pub(crate) fn offsets(&self) -> Range<Offset> {
        self.first..self.end
    }

    /// Logs an error that tells the operator about this damaged range of the partition in `dir`. Called once for each range, when it is found.
    pub(crate) fn log_error(&self, dir: &Path) {
        tracing::error!(
            file = %dir.join(names::segment_file(self.segment, names::LOG)).display(),
            position = self.position, end_position = self.end_position,
            first_offset = %self.first, end_offset = %self.end, damage = self.what,
            "damaged records are quarantined and no longer served, all other records still are; check \
             the disk; unless another replica repairs them, keep a copy of the file and let consumers seek to the end offset"
        );
    }
}
