//! Zstandard. Levels -131072 to 22; the library's default is 3. Data with a window above 8 MiB is
//! refused, because a decoder allocates the window that a frame declares. All levels below 20 stay
//! within that limit.

use super::capped::read_capped;
use super::kind::{Codec, CodecError, compression_error};
use zstd::stream::read::Decoder;
use zstd::zstd_safe::CParameter;

/// Base-2 logarithm of the largest window we read or write.
const WINDOW_LOG_MAX: u32 = 23;

pub(super) fn compress(bytes: &[u8], level: Option<i32>) -> Result<Vec<u8>, CodecError> {
    let level = level.unwrap_or(zstd::DEFAULT_COMPRESSION_LEVEL);
    let attempt = || {
        let mut compressor = zstd::bulk::Compressor::new(level)?;
        // By default, the highest levels choose a window that we and small clients refuse to read.
        if level >= 20 {
            compressor.set_parameter(CParameter::WindowLog(WINDOW_LOG_MAX))?;
        }
        compressor.compress(bytes)
    };
    attempt().map_err(|error: std::io::Error| compression_error(Codec::Zstd, error))
}

pub(super) fn decompress(bytes: &[u8], cap: usize) -> Result<Vec<u8>, CodecError> {
    let malformed = |error| crate::codec::kind::malformed(Codec::Zstd, error);
    let mut decoder = Decoder::with_buffer(bytes).map_err(malformed)?;
    decoder.window_log_max(WINDOW_LOG_MAX).map_err(malformed)?;
    read_capped(Codec::Zstd, decoder, bytes.len(), cap)
}
