//! Snappy, in the two forms that clients write: raw (librdkafka and others), and in the framing of
//! the Java library, which is a header followed by length-prefixed blocks.
//!
//! We write the framed form with blocks of 32 KiB, like Kafka's broker. All clients can read it.

use super::kind::{Codec, CodecError, compression_error, malformed};

/// The header of the framing: a name, the version, and the lowest compatible version.
const XERIAL_HEADER: [u8; 16] = [
    0x82, b'S', b'N', b'A', b'P', b'P', b'Y', 0, 0, 0, 0, 1, 0, 0, 0, 1,
];
/// Length of the name, which distinguishes framed from raw data.
const XERIAL_MAGIC_LEN: usize = 8;
/// Size of a block before compression, in bytes.
const BLOCK_LEN: usize = 32 * 1024;
/// The highest possible expansion. The densest element of the format turns 3 bytes into 64.
const EXPANSION_MAX: usize = 22;

/// Compresses in the framing of Java's Snappy library: a header, and then blocks that each follow
/// their length.
pub(super) fn compress(bytes: &[u8]) -> Result<Vec<u8>, CodecError> {
    let mut encoder = snap::raw::Encoder::new();
    let mut out = Vec::with_capacity(XERIAL_HEADER.len() + bytes.len() / 2);
    out.extend_from_slice(&XERIAL_HEADER);
    let mut block = vec![0; snap::raw::max_compress_len(bytes.len().min(BLOCK_LEN))];
    for chunk in bytes.chunks(BLOCK_LEN) {
        let len = encoder
            .compress(chunk, &mut block)
            .map_err(|error| compression_error(Codec::Snappy, error))?;
        let len_field =
            u32::try_from(len).map_err(|error| compression_error(Codec::Snappy, error))?;
        out.extend_from_slice(&len_field.to_be_bytes());
        out.extend_from_slice(block.get(..len).unwrap_or_default());
    }
    Ok(out)
}

/// Decompresses one raw Snappy block, or blocks in the framing of Java's library. Fails if the
/// result exceeds `cap` bytes.
pub(super) fn decompress(bytes: &[u8], cap: usize) -> Result<Vec<u8>, CodecError> {
    let mut out = Vec::new();
    let Some(mut rest) = strip_xerial_header(bytes) else {
        decompress_block(bytes, &mut out, cap)?;
        return Ok(out);
    };

    while !rest.is_empty() {
        // The Java library repeats the header where streams were concatenated.
        if let Some(after) = strip_xerial_header(rest) {
            rest = after;
            continue;
        }

        let Some((len, after)) = rest.split_first_chunk::<4>() else {
            return Err(malformed(Codec::Snappy, "a block length is truncated"));
        };

        let len = u32::from_be_bytes(*len);
        let block = usize::try_from(len)
            .ok()
            .and_then(|len| after.split_at_checked(len));
        let Some((block, after)) = block else {
            return Err(malformed(
                Codec::Snappy,
                format_args!("a block of {len} bytes is truncated"),
            ));
        };

        decompress_block(block, &mut out, cap)?;
        rest = after;
    }
    Ok(out)
}

fn strip_xerial_header(bytes: &[u8]) -> Option<&[u8]> {
    let (header, rest) = bytes.split_first_chunk::<{ XERIAL_HEADER.len() }>()?;
    header
        .starts_with(&XERIAL_HEADER[..XERIAL_MAGIC_LEN])
        .then_some(rest)
}

/// Decompresses one raw block and appends the result to `out`.
fn decompress_block(block: &[u8], out: &mut Vec<u8>, cap: usize) -> Result<(), CodecError> {
    let len = snap::raw::decompress_len(block).map_err(|error| malformed(Codec::Snappy, error))?;
    let start = out.len();
    if len > cap.saturating_sub(start) {
        return Err(CodecError::TooLarge { cap });
    }

    // Check the declared length before it decides an allocation.
    if len > block.len().saturating_mul(EXPANSION_MAX) {
        return Err(malformed(
            Codec::Snappy,
            format_args!(
                "{} bytes cannot decompress to the declared {len} bytes",
                block.len()
            ),
        ));
    }

    out.resize(start + len, 0);
    snap::raw::Decoder::new()
        .decompress(block, out.get_mut(start..).unwrap_or_default())
        .map_err(|error| malformed(Codec::Snappy, error))?;
    Ok(())
}
