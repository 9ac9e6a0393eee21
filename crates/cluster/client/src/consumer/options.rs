//! The settings of a consumer.

use crate::offsets::Isolation;

/// What to do with a position outside of the partition's offsets.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum OffsetReset {
    /// Continue at the log start offset.
    #[default]
    Earliest,
    /// Continue at the log end offset.
    Latest,
    /// Return an error.
    Fail,
}

/// Options of a consumer.
#[derive(Clone, Debug)]
pub struct ConsumerOptions {
    /// Which records are visible.
    pub isolation: Isolation,
    /// What to do with a position that does not exist, and in a group with a partition that has no
    /// committed offset.
    pub reset: OffsetReset,
    /// The broker answers once it has this many bytes, or when the wait is over.
    pub min_bytes: i32,
    /// Approximate limit on the bytes of one response.
    pub max_bytes: i32,
    /// Approximate limit on the bytes of one partition in a response.
    pub partition_max_bytes: i32,
    /// Limit on the decompressed size of one batch.
    pub batch_bytes_max: usize,
    /// Whether to verify the checksums of batches.
    pub check_crcs: bool,
}

impl Default for ConsumerOptions {
    fn default() -> Self {
        ConsumerOptions {
            isolation: Isolation::default(),
            reset: OffsetReset::default(),
            min_bytes: 1,
            max_bytes: 16 * 1024 * 1024,
            partition_max_bytes: 1024 * 1024,
            batch_bytes_max: 128 * 1024 * 1024,
            check_crcs: true,
        }
    }
}
