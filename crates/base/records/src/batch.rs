//! Record batch format v2: [`Batch`] is a view of one batch, and [`Batches`] iterates over a buffer
//! of batches. [`crate::header`] parses the [`BatchHeader`].
//!
//! A batch is a header of [`HEADER_LEN`] bytes followed by the record section, which may be
//! compressed as a whole. The length field does not count the first [`LOG_OVERHEAD`] bytes (base
//! offset and length). The checksum covers everything from the attributes on. The base offset and
//! the leader epoch can therefore be changed without computing a new checksum (see
//! [`crate::patch`]).
//!
//! A header returned by [`BatchHeader::parse`] has magic 2, a `batch_length` of at least one
//! header, a known codec, and a non-negative `last_offset_delta` and `record_count`. `parse` does
//! not read the record section and does not verify the checksum.

use crate::codec;
use crate::codec::kind::{Codec, CodecError};
use crate::crc;
use crate::header::{ATTRIBUTES, CRC, PRODUCER_ID};
pub use crate::header::{
    Attributes, BatchError, BatchHeader, HEADER_LEN, LOG_OVERHEAD, MAGIC_V2, TimestampType,
};
use crate::ids::{ProducerEpoch, ProducerId};
use crate::record::Records;
use std::borrow::Cow;

/// A view of one batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Batch<'a> {
    /// The header parsed from `bytes`.
    pub header: BatchHeader,
    /// The bytes of the whole batch including the header, [`BatchHeader::size_in_bytes`] long.
    pub bytes: &'a [u8],
}

impl<'a> Batch<'a> {
    /// Parses the batch at the start of `bytes`.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, BatchError> {
        let header = BatchHeader::parse(bytes)?;
        let needed = header.size_in_bytes();
        match bytes.get(..needed) {
            Some(bytes) => Ok(Self { header, bytes }),
            None => Err(BatchError::Truncated {
                needed,
                available: bytes.len(),
            }),
        }
    }

    /// The bytes after the header: the records, possibly compressed.
    #[must_use]
    pub fn record_section(&self) -> &'a [u8] {
        self.bytes.get(HEADER_LEN..).unwrap_or_default()
    }

    /// Verifies the checksum.
    pub fn check_crc(&self) -> Result<(), BatchError> {
        let computed = crc::crc32c(self.bytes.get(ATTRIBUTES..).unwrap_or_default());
        let stored = self.header.crc;
        if stored == computed {
            Ok(())
        } else {
            Err(BatchError::BadCrc { stored, computed })
        }
    }

    /// Returns the uncompressed record section. It is borrowed if the batch is not compressed.
    /// Otherwise it is decompressed, which fails if the result exceeds `bytes_max`.
    pub fn uncompressed_records(&self, bytes_max: usize) -> Result<Cow<'a, [u8]>, CodecError> {
        match self.header.codec() {
            Codec::None => Ok(Cow::Borrowed(self.record_section())),
            codec => codec::decompress(codec, self.record_section(), bytes_max).map(Cow::Owned),
        }
    }

    /// Iterates over the records in the section returned by [`Batch::uncompressed_records`].
    #[must_use]
    pub fn records<'r>(&self, uncompressed: &'r [u8]) -> Records<'r> {
        Records::new(uncompressed, self.header.record_count)
    }
}

/// Whether a batch has a producer id from the range that is reserved for the broker's own protocol
/// gateways. It reads nothing else.
#[must_use]
#[inline]
pub fn has_reserved_producer(batch: &[u8]) -> bool {
    let id = batch
        .get(PRODUCER_ID..)
        .and_then(|bytes| bytes.first_chunk());
    id.is_some_and(|id| ProducerId(i64::from_be_bytes(*id)).is_reserved())
}

/// Returns a copy of a batch with the given producer id, epoch and base sequence, and a new
/// checksum.
pub fn with_producer(
    batch: &[u8],
    id: ProducerId,
    producer_epoch: ProducerEpoch,
    base_sequence: i32,
) -> Result<bytes::Bytes, BatchError> {
    let batch = Batch::parse(batch)?;
    let header = BatchHeader {
        producer_id: Some(id),
        producer_epoch,
        base_sequence,
        ..batch.header
    };
    Ok(with_header(&batch, &header))
}

/// Returns a copy of a batch that is marked as transactional, with the given producer id, epoch and
/// base sequence, and a new checksum.
pub fn with_transactional_producer(
    batch: &[u8],
    id: ProducerId,
    producer_epoch: ProducerEpoch,
    base_sequence: i32,
) -> Result<bytes::Bytes, BatchError> {
    let batch = Batch::parse(batch)?;
    let producer_id = Some(id);
    let attributes = batch.header.attributes.with_transactional(true);
    let header = BatchHeader {
        attributes,
        producer_id,
        producer_epoch,
        base_sequence,
        ..batch.header
    };
    Ok(with_header(&batch, &header))
}

fn with_header(batch: &Batch<'_>, header: &BatchHeader) -> bytes::Bytes {
    let mut copy = [&header.to_bytes(), batch.record_section()].concat();
    let crc = crc::crc32c(copy.get(ATTRIBUTES..).unwrap_or_default());
    copy.splice(CRC..ATTRIBUTES, crc.to_be_bytes());
    copy.into()
}

/// Iterates over the batches in `bytes`.
///
/// The iterator ends after the first error. If `bytes` ends inside a batch, that error is
/// [`BatchError::Truncated`], unless [`Batches::tolerating_partial_tail`] is used.
#[must_use]
pub fn batches(bytes: &[u8]) -> Batches<'_> {
    Batches {
        rest: bytes,
        position: 0,
        tolerate_partial_tail: false,
    }
}

/// The iterator returned by [`batches`].
#[derive(Clone, Debug)]
pub struct Batches<'a> {
    rest: &'a [u8],
    position: usize,
    tolerate_partial_tail: bool,
}

impl<'a> Batches<'a> {
    /// Makes the iterator end without an error if `bytes` ends inside a batch. A fetch response may
    /// end that way.
    #[must_use]
    pub fn tolerating_partial_tail(mut self) -> Self {
        self.tolerate_partial_tail = true;
        self
    }

    /// The position of the next batch in the buffer, which is the total length of the batches
    /// returned so far.
    #[must_use]
    pub fn position(&self) -> usize {
        self.position
    }
}

impl<'a> Iterator for Batches<'a> {
    type Item = Result<Batch<'a>, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        match Batch::parse(self.rest) {
            Ok(batch) => {
                self.rest = self.rest.get(batch.bytes.len()..).unwrap_or_default();
                self.position += batch.bytes.len();
                Some(Ok(batch))
            }
            Err(error) => {
                self.rest = &[];
                // A fetch response may end inside a batch, which is no error.
                let partial = matches!(error, BatchError::Truncated { .. });
                (!(partial && self.tolerate_partial_tail)).then_some(Err(error))
            }
        }
    }
}

impl std::iter::FusedIterator for Batches<'_> {}

#[cfg(test)]
mod tests;
