//! The changes that a leader makes to a batch before writing it: base offset, leader epoch and, if
//! the topic is configured that way, the append time.
//!
//! Nothing here copies the record section. Each function returns the new first bytes of the batch,
//! to be written together with the unchanged rest in one vectored write: [`patched_prefix`] goes
//! before `batch.bytes[PREFIX_LEN..]`, [`patched_header`] before `batch.bytes[HEADER_LEN..]`.

use crate::batch::Batch;
use crate::crc;
use crate::header::{
    ATTRIBUTES, Attributes, BASE_OFFSET, BATCH_LENGTH, BatchHeader, HEADER_LEN, MAGIC,
    PARTITION_LEADER_EPOCH, TimestampType,
};
use crate::ids::{LeaderEpoch, Offset, Timestamp};

/// Length of the part up to and including the leader epoch, which the checksum does not cover.
pub const PREFIX_LEN: usize = MAGIC;

const _: () = {
    assert!(PREFIX_LEN == 16);
    assert!(BASE_OFFSET == 0 && BATCH_LENGTH == 8 && PARTITION_LEADER_EPOCH == 12);
};

/// Returns the first [`PREFIX_LEN`] bytes of `batch` with a new base offset and leader epoch.
#[must_use]
pub fn patched_prefix(
    batch: &Batch<'_>,
    base_offset: Offset,
    leader_epoch: LeaderEpoch,
) -> [u8; PREFIX_LEN] {
    let header = BatchHeader {
        base_offset,
        leader_epoch,
        ..batch.header
    };
    let mut prefix = [0; PREFIX_LEN];
    for (to, from) in prefix.iter_mut().zip(header.to_bytes()) {
        *to = from;
    }
    prefix
}

/// Returns the header of `batch` with new values in the fields that a leader may change, and with a
/// new checksum. This reads the record section once but does not copy it.
#[must_use]
pub fn patched_header(
    batch: &Batch<'_>,
    base_offset: Offset,
    leader_epoch: LeaderEpoch,
    attributes: Attributes,
    max_timestamp: Timestamp,
) -> [u8; HEADER_LEN] {
    let mut header = BatchHeader {
        base_offset,
        leader_epoch,
        attributes,
        max_timestamp,
        ..batch.header
    };
    header.crc = header_crc(&header, batch.record_section());
    header.to_bytes()
}

/// Returns the header of `batch` with a new base offset and leader epoch, and with the append time
/// as the timestamp of all records.
#[must_use]
pub fn append_time_header(
    batch: &Batch<'_>,
    base_offset: Offset,
    leader_epoch: LeaderEpoch,
    now: Timestamp,
) -> [u8; HEADER_LEN] {
    let attributes = batch
        .header
        .attributes
        .with_timestamp_type(TimestampType::LogAppendTime);
    patched_header(batch, base_offset, leader_epoch, attributes, now)
}

/// Computes the checksum of a batch from its header and record section. The header's own checksum
/// field does not matter.
pub(crate) fn header_crc(header: &BatchHeader, record_section: &[u8]) -> u32 {
    let bytes = header.to_bytes();
    crc::crc32c_parts(&[&bytes[ATTRIBUTES..], record_section])
}

#[cfg(test)]
mod tests;
