//! Recompression of a batch with another codec, for topics with their own `compression.type`.
//!
//! The records are not decoded. Only the compressed form, the codec bits, the length and the
//! checksum change.

use crate::batch::Batch;
use crate::builder::{self, BuildError};
use crate::codec::kind::{Codec, CodecError};
use thiserror::Error;

/// Why a batch cannot be recompressed.
#[derive(Debug, Error)]
pub enum RecompressError {
    /// The records could not be decompressed.
    #[error(transparent)]
    Decompress(CodecError),
    /// The records could not be compressed.
    #[error(transparent)]
    Build(#[from] BuildError),
}

/// Recompresses `batch` with `codec`. Fails if the decompressed records exceed `cap` bytes.
pub fn recompress(
    batch: &Batch<'_>,
    codec: Codec,
    level: Option<i32>,
    cap: usize,
) -> Result<Vec<u8>, RecompressError> {
    let records = batch
        .uncompressed_records(cap)
        .map_err(RecompressError::Decompress)?;
    Ok(recompress_section(batch, codec, level, &records)?)
}

/// Like [`recompress`], for records that are already decompressed.
pub fn recompress_section(
    batch: &Batch<'_>,
    codec: Codec,
    level: Option<i32>,
    records: &[u8],
) -> Result<Vec<u8>, BuildError> {
    let mut header = batch.header;
    header.attributes = header.attributes.with_codec(codec);
    builder::assemble(header, level, records)
}
