//! Reads a decompressor's output up to a limit.

use std::io::{self, Read};

use super::kind::{Codec, CodecError, malformed};

/// Reads all of `decoder`, which decompresses `input_len` bytes, and fails if the result exceeds
/// `cap` bytes. The output buffer grows in few large steps, because each step needs the old and the
/// new buffer at the same time.
pub(super) fn read_capped(
    codec: Codec,
    mut decoder: impl Read,
    input_len: usize,
    cap: usize,
) -> Result<Vec<u8>, CodecError> {
    /// The smallest initial buffer. Most batches fit into it.
    const INITIAL_LEN_MIN: usize = 4096;
    let mut out = vec![0; input_len.saturating_mul(4).max(INITIAL_LEN_MIN).min(cap)];
    let mut len = 0;
    loop {
        if len == out.len() {
            if len >= cap {
                // The buffer is full, which is fine if the input ends here too.
                return match read_some(codec, &mut decoder, &mut [0])? {
                    0 => Ok(out),
                    _ => Err(CodecError::TooLarge { cap }),
                };
            }
            let new_len = len.saturating_mul(4).min(cap);
            out.reserve_exact(new_len - len);
            out.resize(new_len, 0);
        }
        match read_some(codec, &mut decoder, out.get_mut(len..).unwrap_or_default())? {
            0 => {
                out.truncate(len);
                return Ok(out);
            }
            read_len => len += read_len,
        }
    }
}

/// Reads from a decompressor, and retries after interruptions. Any other error means malformed
/// input.
fn read_some(
    codec: Codec,
    decoder: &mut impl Read,
    buffer: &mut [u8],
) -> Result<usize, CodecError> {
    loop {
        match decoder.read(buffer) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(malformed(codec, error)),
            Ok(len) => return Ok(len),
        }
    }
}
