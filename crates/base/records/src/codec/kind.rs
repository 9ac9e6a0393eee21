//! The list of codecs, with their ids, names, levels and errors.

use std::fmt;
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
    pub const fn level_range(self) -> Option<(i32, i32)> {
        match self {
            Self::None | Self::Snappy => None,
            Self::Gzip => Some((1, 9)),
            Self::Lz4 => Some((1, 17)),
            Self::Zstd => Some((-131_072, 22)),
        }
    }

    pub(super) fn check_level(self, level: Option<i32>) -> Result<(), CodecError> {
        let (Some(level), Some((min, max))) = (level, self.level_range()) else {
            return Ok(());
        };
        let is_gzip_default = self == Self::Gzip && level == -1;
        if is_gzip_default || (min..=max).contains(&level) {
            return Ok(());
        }
        Err(CodecError::BadLevel {
            codec: self,
            level,
            min,
            max,
        })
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
            .ok_or_else(|| CodecError::UnknownName {
                name: name.to_owned(),
            })
    }
}

/// Creates the error for damaged input.
pub(super) fn malformed(codec: Codec, reason: impl fmt::Display) -> CodecError {
    CodecError::Malformed {
        codec,
        reason: reason.to_string(),
    }
}

/// Creates the error for a failed compression.
pub(super) fn compression_error(codec: Codec, reason: impl fmt::Display) -> CodecError {
    CodecError::Compress {
        codec,
        reason: reason.to_string(),
    }
}
