//! Decides whether batches are copied into a response, or sent from their file.

use broker::{AnswerPart, Broker};
use smallvec::SmallVec;
use wire::Records;

use crate::output::{FilePiece, Piece};

/// Regions up to this size are copied into the response, which costs less than a system call to send
/// them from the file. Not while memory is short.
const COPY_BYTES_MAX: usize = 32 * 1024;

/// The size up to which regions are copied into a response. Zero while memory is short.
pub(crate) fn copy_max(broker: &Broker) -> usize {
    if broker.budget().is_crowded() { 0 } else { COPY_BYTES_MAX }
}

/// The pieces with all batches of one partition in an answer to a follower. The send queue reads those that are not in memory.
pub(crate) fn pieces_of(part: &AnswerPart, copy_max: usize) -> impl Iterator<Item = Piece> {
    part.outcome.iter().flat_map(|records| &records.slice.regions).map(move |region| {
        let is_copied = region.len <= copy_max || region.is_buffer();
        if is_copied && let Ok(Some(bytes)) = region.load_in_memory() {
            return Piece::Bytes(bytes);
        }
        Piece::File(FilePiece::new(region.clone()))
    })
}

/// Builds the records field of a response. Appends file regions to `files`, and refers to them by index. `None` if an index or a
/// length does not fit into 32 bits.
pub(super) fn records(parts: SmallVec<[Piece; 1]>, files: &mut Vec<FilePiece>) -> Option<Records> {
    let mut pieces = Vec::with_capacity(parts.len());
    for part in parts {
        pieces.push(match part {
            Piece::Bytes(bytes) => wire::Piece::Bytes(bytes),
            Piece::File(file) => {
                let token = u32::try_from(files.len()).ok()?;
                let len = u32::try_from(file.region.len).ok()?;
                files.push(file);
                wire::Piece::External { token, len }
            }
        });
    }
    Some(Records::external(pieces))
}
