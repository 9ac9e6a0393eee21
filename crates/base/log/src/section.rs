//! The record section of a batch, decompressed if necessary. Limits the memory that all
//! decompressed batches take together.
//!
//! Decompression runs on the threads that serve connections. With only a limit per batch, each of
//! these threads could hold that much memory at once. So only one batch in the process at a time
//! may take more than [`SMALL_BYTES`]. A larger batch waits for its turn and is then decompressed
//! from the start. Ordinary batches are smaller than this, so only decompression bombs and the like
//! wait for each other.

use std::borrow::Cow;
use std::ops::Deref;

use parking_lot::{Mutex, MutexGuard};
use records::{Batch, CodecError};

/// Largest decompressed size for which a batch does not have to wait, in bytes. This is four times
/// the default limit for a batch on the wire.
const SMALL_BYTES: usize = 4 << 20;

/// Held while the records of a large batch are in use.
static LARGE: Mutex<()> = Mutex::new(());

/// The records of a batch.
pub(crate) struct Section<'a> {
    bytes: Cow<'a, [u8]>,
    _turn: Option<MutexGuard<'static, ()>>,
}

impl<'a> Section<'a> {
    /// Returns the records of `batch`. Fails if they take more than `cap` bytes.
    pub fn of(batch: &Batch<'a>, cap: usize) -> Result<Section<'a>, CodecError> {
        match batch.uncompressed_records(SMALL_BYTES.min(cap)) {
            Err(CodecError::TooLarge { .. }) if cap > SMALL_BYTES => {
                let turn = LARGE.lock();
                let bytes = batch.uncompressed_records(cap)?;
                Ok(Section { bytes, _turn: Some(turn) })
            }
            bytes => Ok(Section { bytes: bytes?, _turn: None }),
        }
    }
}

impl Deref for Section<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}
