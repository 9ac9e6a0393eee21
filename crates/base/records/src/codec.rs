//! The compression codecs of record batches. Each has its own file; [`compress`] and [`decompress`]
//! dispatch to them.
//!
//! Decompression limits its output and never allocates more than the limit plus one codec block,
//! whatever lengths the input declares. The window of zstd is limited to 8 MiB and a block of lz4
//! to 4 MiB. For snappy, the declared length is trusted only if the input is long enough to produce
//! it.

mod gzip;
mod lz4;
mod snappy;
mod zstandard;

use std::fmt;
use std::io::{self, Read};
use std::str::FromStr;
use thiserror::Error;

/// The compression of a record section.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Codec {
    /// No compression.
    #[default]
    None,
    /// Deflate in gzip members.
    Gzip,
    /// Snappy, raw or in the framing of the Java library.
    Snappy,
    /// The LZ4 frame format.
    Lz4,
    /// Zstandard.
    Zstd,
}

/// Why bytes could not be compressed or decompressed.
#[derive(Debug, Error)]
pub enum CodecError {
    /// The output would be larger than the caller allows.
    #[error("the decompressed records exceed {cap} bytes")]
    TooLarge {
        /// The limit in bytes.
        cap: usize,
    },
    /// The input is damaged or was not written by this codec.
    #[error("malformed {codec} data: {reason}")]
    Malformed {
        /// The codec.
        codec: Codec,
        /// The message of the codec's library.
        reason: String,
    },
    /// Compression failed. The only known cause is a lack of memory.
    #[error("{codec} compression failed: {reason}")]
    Compress {
        /// The codec.
        codec: Codec,
        /// The message of the codec's library.
        reason: String,
    },
    /// The codec does not have this compression level.
    #[error("invalid {codec} compression level {level}: it must be between {min} and {max}")]
    BadLevel {
        /// The codec.
        codec: Codec,
        /// The requested level.
        level: i32,
        /// The lowest level.
        min: i32,
        /// The highest level.
        max: i32,
    },
    /// The name of the codec is unknown.
    #[error("unknown compression codec '{name}': use none, gzip, snappy, lz4 or zstd")]
    UnknownName {
        /// The name.
        name: String,
    },
}

impl Codec {
    /// All codecs, in the order of their ids.
    pub const ALL: [Self; 5] = [Self::None, Self::Gzip, Self::Snappy, Self::Lz4, Self::Zstd];

    /// Returns the codec with this id in the attributes of a batch.
    #[must_use]
    pub const fn from_id(id: i16) -> Option<Self> {
        match id {
            0 => Some(Self::None),
            1 => Some(Self::Gzip),
            2 => Some(Self::Snappy),
            3 => Some(Self::Lz4),
            4 => Some(Self::Zstd),
            _ => None,
        }
    }

    /// The codec's id in the attributes of a batch.
    #[must_use]
    pub const fn id(self) -> i16 {
        match self {
            Self::None => 0,
            Self::Gzip => 1,
            Self::Snappy => 2,
            Self::Lz4 => 3,
            Self::Zstd => 4,
        }
    }

    /// The codec's name in configurations.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Gzip => "gzip",
            Self::Snappy => "snappy",
            Self::Lz4 => "lz4",
            Self::Zstd => "zstd",
        }
    }

    /// The lowest and highest compression level that Kafka's settings accept; `None` if the codec
    /// has no levels. Gzip also accepts -1 for the library's default.
    #[must_use]
    pub const fn levels(self) -> Option<(i32, i32)> {
        match self {
            Self::None | Self::Snappy => None,
            Self::Gzip => Some((1, 9)),
            Self::Lz4 => Some((1, 17)),
            Self::Zstd => Some((-131_072, 22)),
        }
    }

    fn check_level(self, level: Option<i32>) -> Result<(), CodecError> {
        let (Some(level), Some((min, max))) = (level, self.levels()) else {
            return Ok(());
        };
        let default = self == Self::Gzip && level == -1;
        if default || (min..=max).contains(&level) {
            return Ok(());
        }
        Err(CodecError::BadLevel { codec: self, level, min, max })
    }
}

impl fmt::Display for Codec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for Codec {
    type Err = CodecError;

    fn from_str(name: &str) -> Result<Self, CodecError> {
        Self::ALL
            .into_iter()
            .find(|codec| codec.name() == name)
            .ok_or_else(|| CodecError::UnknownName { name: name.to_owned() })
    }
}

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

/// Creates the error for damaged input.
fn malformed(codec: Codec, reason: impl fmt::Display) -> CodecError {
    CodecError::Malformed { codec, reason: reason.to_string() }
}

/// Creates the error for a failed compression.
fn failed(codec: Codec, reason: impl fmt::Display) -> CodecError {
    CodecError::Compress { codec, reason: reason.to_string() }
}

/// Reads all of `from`, which decompresses `input_len` bytes, and fails if the result exceeds `cap`
/// bytes. The output buffer grows in few large steps, because each step needs the old and the new
/// buffer at the same time.
fn read_capped(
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

#[cfg(test)]
mod tests;
