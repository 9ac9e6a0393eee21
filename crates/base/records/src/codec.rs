//! The compression codecs of record batches. Each has its own file; [`compress`] and [`decompress`]
//! dispatch to them.
//!
//! Decompression limits its output and never allocates more than the limit plus one codec block,
//! whatever lengths the input declares. The window of zstd is limited to 8 MiB and a block of lz4
//! to 4 MiB. For snappy, the declared length is trusted only if the input is long enough to produce
//! it.

mod capped;
mod gzip;
pub(crate) mod kind;
mod lz4;
mod snappy;
mod zstandard;

pub use self::kind::{Codec, CodecError};

/// Compresses `bytes`. `None` as the level is the codec's default.
///
/// Lz4 levels are checked but have no effect, because the library has only one level.
pub fn compress(codec: Codec, level: Option<i32>, bytes: &[u8]) -> Result<Vec<u8>, CodecError> {
    codec.check_level(level)?;
    match codec {
        Codec::None => Ok(bytes.to_vec()),
        Codec::Gzip => gzip::compress(bytes, level),
        Codec::Snappy => snappy::compress(bytes),
        Codec::Lz4 => lz4::compress(bytes),
        Codec::Zstd => zstandard::compress(bytes, level),
    }
}

/// Decompresses `bytes`. Fails if the result exceeds `cap` bytes.
pub fn decompress(codec: Codec, bytes: &[u8], cap: usize) -> Result<Vec<u8>, CodecError> {
    match codec {
        Codec::None if bytes.len() > cap => Err(CodecError::TooLarge { cap }),
        Codec::None => Ok(bytes.to_vec()),
        Codec::Gzip => gzip::decompress(bytes, cap),
        Codec::Snappy => snappy::decompress(bytes, cap),
        Codec::Lz4 => lz4::decompress(bytes, cap),
        Codec::Zstd => zstandard::decompress(bytes, cap),
    }
}

#[cfg(test)]
mod tests;
