//! LZ4 in its frame format, one frame per batch with independent 64 KiB blocks, as Kafka's clients
//! write it. The library has only one compression level.
//!
//! Frames with linked or larger blocks (up to 4 MiB), which other clients write, can be read too.
//! Bytes after the frame are ignored. The legacy format without frames is refused: no client writes
//! it, and its blocks take 8 MiB each.

use super::capped::read_capped;
use super::kind::{Codec, CodecError, compression_error};
use lz4_flex::frame::{BlockMode, BlockSize, FrameDecoder, FrameEncoder, FrameInfo};
use std::io::Write;

/// The magic number at the start of a frame.
const MAGIC: [u8; 4] = 0x184d_2204_u32.to_le_bytes();

pub(super) fn compress(bytes: &[u8]) -> Result<Vec<u8>, CodecError> {
    let info = FrameInfo::new()
        .block_size(BlockSize::Max64KB)
        .block_mode(BlockMode::Independent);
    let mut encoder = FrameEncoder::with_frame_info(info, Vec::with_capacity(bytes.len() / 2));
    encoder
        .write_all(bytes)
        .map_err(|error| compression_error(Codec::Lz4, error))?;
    encoder
        .finish()
        .map_err(|error| compression_error(Codec::Lz4, error))
}

pub(super) fn decompress(bytes: &[u8], cap: usize) -> Result<Vec<u8>, CodecError> {
    if !bytes.starts_with(&MAGIC) {
        let reason = "it does not start with the magic number of an LZ4 frame".to_owned();
        return Err(CodecError::Malformed {
            codec: Codec::Lz4,
            reason,
        });
    }
    read_capped(Codec::Lz4, FrameDecoder::new(bytes), bytes.len(), cap)
}
