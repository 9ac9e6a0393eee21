//! The record section of a batch, decompressed if necessary. Limits the memory that all
//! decompressed batches take together.
//!
//! Decompression runs on the threads that serve connections. With only a limit per batch, each of
//! these threads could hold that much memory at once. So only one batch in the process at a time
//! may take more than [`SMALL_BATCH_BYTES_MAX`]. A larger batch waits for a permit and is then
//! decompressed from the start. Ordinary batches are smaller than this, so only decompression bombs
//! and the like wait for each other.

use std::borrow::Cow;
use std::ops::Deref;

use parking_lot::{Mutex, MutexGuard};
use records::{Batch, CodecError};

/// Largest decompressed size for which a batch does not have to wait, in bytes. This is four times
/// the default limit for a batch on the wire.
const SMALL_BATCH_BYTES_MAX: usize = 4 << 20;

/// Held while the records of a large batch are in use.
static LARGE_BATCH_LOCK: Mutex<()> = Mutex::new(());

/// The records of a batch.
pub(crate) struct UncompressedRecords<'a> {
    bytes: Cow<'a, [u8]>,
    _permit: Option<MutexGuard<'static, ()>>,
}

impl<'a> UncompressedRecords<'a> {
    /// Returns the records of `batch`, decompressed if necessary. Fails if they take more than
    /// `bytes_max`. Only one large batch in the process is decompressed at a time, which limits the
    /// memory, so this may wait for a lock.
    pub fn from_batch(
        batch: &Batch<'a>,
        bytes_max: usize,
    ) -> Result<UncompressedRecords<'a>, CodecError> {
        match batch.uncompressed_records(SMALL_BATCH_BYTES_MAX.min(bytes_max)) {
            Err(CodecError::TooLarge { .. }) if bytes_max > SMALL_BATCH_BYTES_MAX => {
                let permit = LARGE_BATCH_LOCK.lock();
                let bytes = batch.uncompressed_records(bytes_max)?;
                Ok(UncompressedRecords {
                    bytes,
                    _permit: Some(permit),
                })
            }
            bytes => Ok(UncompressedRecords {
                bytes: bytes?,
                _permit: None,
            }),
        }
    }
}

impl Deref for UncompressedRecords<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}
