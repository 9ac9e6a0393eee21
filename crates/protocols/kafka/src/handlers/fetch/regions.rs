//! Decides whether batches are copied into a response, or sent from their file.

use broker::{Broker, FollowerResponse};
use smallvec::SmallVec;
use wire::Records;

use crate::output::{Chunk, FileChunk};

/// Regions up to this size are copied into the response, which costs less than a system call to
/// send them from the file. Not while memory is short.
const COPY_BYTES_MAX: usize = 32 * 1024;

/// The size up to which regions are copied into a response. Zero while memory is short.
pub(crate) fn copy_bytes_max(broker: &Broker) -> usize {
    if broker.budget().has_response_pressure() {
        0
    } else {
        COPY_BYTES_MAX
    }
}

/// The chunks to send for all batches of one partition in a response to a follower. Regions of up
/// to `copy_max` bytes are copied if they are in memory. The send queue reads the others from their
/// files.
pub(crate) fn replication_chunks(
    partition: &FollowerResponse,
    copy_max: usize,
) -> impl Iterator<Item = Chunk> {
    partition
        .outcome
        .iter()
        .flat_map(|records| &records.slice.regions)
        .map(move |region| {
            let is_copied = region.len <= copy_max || region.is_buffer();
            if is_copied && let Ok(Some(bytes)) = region.load_in_memory() {
                return Chunk::Bytes(bytes);
            }
            Chunk::File(FileChunk::new(region.clone()))
        })
}

/// Builds the records field of a response. Appends file regions to `file_chunks`, and refers to
/// them by their index there. `None` if an index or a length does not fit into 32 bits.
pub(super) fn to_records_field(
    chunks: SmallVec<Chunk, 1>,
    file_chunks: &mut Vec<FileChunk>,
) -> Option<Records> {
    let mut pieces = Vec::with_capacity(chunks.len());
    for chunk in chunks {
        pieces.push(match chunk {
            Chunk::Bytes(bytes) => wire::Piece::Bytes(bytes),
            Chunk::File(file) => {
                let token = u32::try_from(file_chunks.len()).ok()?;
                let len = u32::try_from(file.region.len).ok()?;
                file_chunks.push(file);
                wire::Piece::External { token, len }
            }
        });
    }
    Some(Records::from_pieces(pieces))
}
