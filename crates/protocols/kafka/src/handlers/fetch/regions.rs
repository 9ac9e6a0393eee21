//! Decides whether batches are copied into a response, or sent from their file.

use broker::Broker;
use smallvec::SmallVec;
use wire::{Piece, Records};

use super::pass::Part;
use crate::output::FilePiece;

/// Regions up to this size are copied into the response, which costs less than a system call to send
/// them from the file. Not while memory is short.
const COPY_BYTES_MAX: usize = 32 * 1024;

/// Regions up to this size are copied.
pub(crate) fn copy_max(broker: &Broker) -> usize {
    if broker.budget().is_crowded() { 0 } else { COPY_BYTES_MAX }
}

/// The records field: bytes, and references to `files`. `None` if there are too many to number.
pub(super) fn records(parts: SmallVec<[Part; 1]>, files: &mut Vec<FilePiece>) -> Option<Records> {
    let mut pieces = Vec::with_capacity(parts.len());
    for part in parts {
        pieces.push(match part {
            Part::Bytes(bytes) => Piece::Bytes(bytes),
            Part::File(file) => {
                let token = u32::try_from(files.len()).ok()?;
                let len = u32::try_from(file.region.len).ok()?;
                files.push(file);
                Piece::External { token, len }
            }
        });
    }
    Some(Records::external(pieces))
}
