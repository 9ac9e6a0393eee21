//! Reads a decompressor's output up to a limit.

use std::io::{self, Read};

use super::kind::{Codec, CodecError, malformed};

/// Reads all of `from`, which decompresses `input_len` bytes, and fails if the result exceeds `cap`
/// bytes. The output buffer grows in few large steps, because each step needs the old and the new
/// buffer at the same time.
pub(super) fn read_capped(
    codec: Codec,
    mut from: impl Read,
    input_len: usize,
    cap: usize,
) -> Result<Vec<u8>, CodecError> {
    /// The smallest initial buffer. Most batches fit into it.
    const FIRST: usize = 4096;
    let mut out = vec![0; input_len.saturating_mul(4).max(FIRST).min(cap)];
    let mut len = 0;
    loop {
        if len == out.len() {
            if len >= cap {
                // The buffer is full, which is fine if the input ends here too.
                return match read_some(codec, &mut from, &mut [0])? {
                    0 => Ok(out),
                    _ => Err(CodecError::TooLarge { cap }),
                };
            }
            let grown = len.saturating_mul(4).min(cap);
            out.reserve_exact(grown - len);
            out.resize(grown, 0);
        }
        match read_some(codec, &mut from, out.get_mut(len..).unwrap_or_default())? {
            0 => {
                out.truncate(len);
                return Ok(out);
            }
            read => len += read,
        }
    }
}

fn read_some(codec: Codec, from: &mut impl Read, into: &mut [u8]) -> Result<usize, CodecError> {
    loop {
        match from.read(into) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(malformed(codec, error)),
            Ok(read) => return Ok(read),
        }
    }
}
