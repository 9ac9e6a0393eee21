//! The header of a record batch in format v2: the positions of its fields, and their parsed form.

use thiserror::Error;

use crate::codec::kind::Codec;
use crate::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};
use crate::sequence;

// Each position is computed from the field before it.
pub(crate) const BASE_OFFSET: usize = 0;

pub(crate) const BATCH_LENGTH: usize = BASE_OFFSET + size_of::<i64>();

pub(crate) const PARTITION_LEADER_EPOCH: usize = BATCH_LENGTH + size_of::<i32>();

pub(crate) const MAGIC: usize = PARTITION_LEADER_EPOCH + size_of::<i32>();

pub(crate) const CRC: usize = MAGIC + size_of::<i8>();

pub(crate) const ATTRIBUTES: usize = CRC + size_of::<u32>();

pub(crate) const LAST_OFFSET_DELTA: usize = ATTRIBUTES + size_of::<i16>();

pub(crate) const BASE_TIMESTAMP: usize = LAST_OFFSET_DELTA + size_of::<i32>();

pub(crate) const MAX_TIMESTAMP: usize = BASE_TIMESTAMP + size_of::<i64>();

pub(crate) const PRODUCER_ID: usize = MAX_TIMESTAMP + size_of::<i64>();

pub(crate) const PRODUCER_EPOCH: usize = PRODUCER_ID + size_of::<i64>();

pub(crate) const BASE_SEQUENCE: usize = PRODUCER_EPOCH + size_of::<i16>();

pub(crate) const RECORD_COUNT: usize = BASE_SEQUENCE + size_of::<i32>();

/// Length of the header, in bytes.
pub const HEADER_LEN: usize = RECORD_COUNT + size_of::<i32>();

/// Bytes that the length field does not count: the base offset and the length field itself.
pub const LOG_OVERHEAD: usize = PARTITION_LEADER_EPOCH;

/// The only format version that this crate supports.
pub const MAGIC_V2: i8 = 2;

/// The smallest valid value of the length field.
const LENGTH_MIN: i32 = 49;

const _: () = {
    assert!(LOG_OVERHEAD == 12);
    assert!(MAGIC == 16);
    assert!(ATTRIBUTES == 21);
    assert!(RECORD_COUNT == 57);
    assert!(HEADER_LEN == 61);
    assert!(LENGTH_MIN as usize == HEADER_LEN - LOG_OVERHEAD);
};

/// Why bytes are not a valid record batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum BatchError {
    /// The buffer ends before the batch does. It was cut off, or the length field is wrong.
    #[error("a batch needs {needed} bytes, but only {available} are available")]
    Truncated {
        /// Size of the batch, or of the header if that is incomplete.
        needed: usize,
        /// Size of the buffer.
        available: usize,
    },
    /// The length field is smaller than a header.
    #[error("a batch has length {length}, but the minimum is {LENGTH_MIN}")]
    BadLength {
        /// The value of the field.
        length: i32,
    },
    /// Record format v0 or v1, which no Kafka 4 broker accepts.
    #[error("a batch has record format v{magic}, but only v2 is supported")]
    OldMagic {
        /// The format version.
        magic: i8,
    },
    /// An unknown format version.
    #[error("a batch has the unknown record format {magic}")]
    UnknownMagic {
        /// The format version.
        magic: i8,
    },
    /// The codec bits do not match any codec.
    #[error("a batch has the unknown compression codec {codec}")]
    UnknownCodec {
        /// The codec bits.
        codec: i16,
    },
    /// The record count is negative.
    #[error("a batch has a record count of {count}")]
    NegativeRecordCount {
        /// The value of the field.
        count: i32,
    },
    /// The last offset delta is negative.
    #[error("a batch has a last offset delta of {delta}")]
    NegativeOffsetDelta {
        /// The value of the field.
        delta: i32,
    },
    /// The checksum does not match the bytes.
    #[error("a batch has checksum {stored:08x}, but its bytes give {computed:08x}")]
    BadCrc {
        /// The value of the field.
        stored: u32,
        /// The checksum of the bytes.
        computed: u32,
    },
}

/// Where the timestamps of a batch come from.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum TimestampType {
    /// The producer sets a timestamp on each record.
    CreateTime,
    /// The broker sets the batch's max timestamp, which applies to every record.
    LogAppendTime,
}

/// The attribute bits of a batch. The codec bits are always valid.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Attributes(i16);

impl Attributes {
    const CODEC: i16 = 0b111;
    const LOG_APPEND_TIME: i16 = 1 << 3;
    const TRANSACTIONAL: i16 = 1 << 4;
    const CONTROL: i16 = 1 << 5;
    const DELETE_HORIZON: i16 = 1 << 6;

    /// Parses the attribute bits of a header. Unused bits are kept.
    pub fn from_bits(bits: i16) -> Result<Self, BatchError> {
        let codec = bits & Self::CODEC;
        match Codec::from_id(codec) {
            Some(_) => Ok(Self(bits)),
            None => Err(BatchError::UnknownCodec { codec }),
        }
    }

    /// The attribute bits as stored in a header.
    #[must_use]
    pub const fn bits(self) -> i16 {
        self.0
    }

    /// The codec of the record section.
    #[must_use]
    pub fn codec(self) -> Codec {
        Codec::from_id(self.0 & Self::CODEC).unwrap_or(Codec::None)
    }

    /// Where the timestamps come from.
    #[must_use]
    pub const fn timestamp_type(self) -> TimestampType {
        if self.has(Self::LOG_APPEND_TIME) {
            TimestampType::LogAppendTime
        } else {
            TimestampType::CreateTime
        }
    }

    /// Whether the batch belongs to a transaction.
    #[must_use]
    pub const fn is_transactional(self) -> bool {
        self.has(Self::TRANSACTIONAL)
    }

    /// Whether the batch holds a control record, which consumers skip.
    #[must_use]
    pub const fn is_control(self) -> bool {
        self.has(Self::CONTROL)
    }

    /// Whether the base timestamp field holds the time after which compaction may delete
    /// tombstones.
    #[must_use]
    pub const fn has_delete_horizon(self) -> bool {
        self.has(Self::DELETE_HORIZON)
    }

    /// Returns the attributes with another codec.
    #[must_use]
    pub const fn with_codec(self, codec: Codec) -> Self {
        Self((self.0 & !Self::CODEC) | codec.id())
    }

    /// Returns the attributes with another timestamp type.
    #[must_use]
    pub const fn with_timestamp_type(self, timestamp_type: TimestampType) -> Self {
        self.with(
            Self::LOG_APPEND_TIME,
            matches!(timestamp_type, TimestampType::LogAppendTime),
        )
    }

    /// Returns the attributes with the transactional bit set or cleared.
    #[must_use]
    pub const fn with_transactional(self, on: bool) -> Self {
        self.with(Self::TRANSACTIONAL, on)
    }

    /// Returns the attributes with the control bit set or cleared.
    #[must_use]
    pub const fn with_control(self, on: bool) -> Self {
        self.with(Self::CONTROL, on)
    }

    /// Returns the attributes with the delete horizon bit set or cleared.
    #[must_use]
    pub const fn with_delete_horizon(self, on: bool) -> Self {
        self.with(Self::DELETE_HORIZON, on)
    }

    const fn has(self, bit: i16) -> bool {
        self.0 & bit != 0
    }

    const fn with(self, bit: i16, on: bool) -> Self {
        if on {
            Self(self.0 | bit)
        } else {
            Self(self.0 & !bit)
        }
    }
}

/// The header of a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BatchHeader {
    /// Offset of the first record. Compaction may have removed that record.
    pub base_offset: Offset,
    /// Length of the batch in bytes, without the first [`LOG_OVERHEAD`].
    pub batch_length: i32,
    /// Epoch of the leader that appended the batch.
    pub leader_epoch: LeaderEpoch,
    /// Format version, always 2.
    pub magic: i8,
    /// CRC-32C of everything from the attributes on.
    pub crc: u32,
    /// Codec, timestamp type, transaction and control bits.
    pub attributes: Attributes,
    /// Offset of the last record, relative to the base offset.
    pub last_offset_delta: i32,
    /// The timestamp that the records' timestamp deltas are relative to.
    pub base_timestamp: Timestamp,
    /// The latest timestamp of the batch.
    pub max_timestamp: Timestamp,
    /// The producer id, if the producer is idempotent.
    pub producer_id: Option<ProducerId>,
    /// The producer epoch; [`ProducerEpoch::NONE`] without a producer id.
    pub producer_epoch: ProducerEpoch,
    /// Sequence number of the first record; -1 without a producer id.
    pub base_sequence: i32,
    /// The number of records in the record section.
    pub record_count: i32,
}

/// Copies the `N` bytes at `AT`. A compile-time assertion keeps the range inside the header.
fn field<const AT: usize, const N: usize>(header: &[u8; HEADER_LEN]) -> [u8; N] {
    const { assert!(AT + N <= HEADER_LEN) };
    let mut bytes = [0; N];
    bytes.copy_from_slice(&header[AT..AT + N]);
    bytes
}

/// Writes `bytes` at `AT`. A compile-time assertion keeps the range inside the header.
pub(crate) fn set_field<const AT: usize, const N: usize>(
    header: &mut [u8; HEADER_LEN],
    bytes: [u8; N],
) {
    const { assert!(AT + N <= HEADER_LEN) };
    header[AT..AT + N].copy_from_slice(&bytes);
}

impl BatchHeader {
    /// Parses the header at the start of `bytes`. The record section may be missing.
    pub fn parse(bytes: &[u8]) -> Result<Self, BatchError> {
        let Some(header) = bytes.first_chunk::<HEADER_LEN>() else {
            return Err(Self::short_header_error(bytes));
        };

        let magic = i8::from_be_bytes(field::<MAGIC, 1>(header));
        check_magic(magic)?;
        let batch_length = i32::from_be_bytes(field::<BATCH_LENGTH, 4>(header));
        if batch_length < LENGTH_MIN {
            return Err(BatchError::BadLength {
                length: batch_length,
            });
        }

        let attributes = Attributes::from_bits(i16::from_be_bytes(field::<ATTRIBUTES, 2>(header)))?;
        let last_offset_delta = i32::from_be_bytes(field::<LAST_OFFSET_DELTA, 4>(header));
        if last_offset_delta < 0 {
            return Err(BatchError::NegativeOffsetDelta {
                delta: last_offset_delta,
            });
        }

        let record_count = i32::from_be_bytes(field::<RECORD_COUNT, 4>(header));
        if record_count < 0 {
            return Err(BatchError::NegativeRecordCount {
                count: record_count,
            });
        }

        let producer_id = i64::from_be_bytes(field::<PRODUCER_ID, 8>(header));
        Ok(Self {
            base_offset: Offset(i64::from_be_bytes(field::<BASE_OFFSET, 8>(header))),
            batch_length,
            leader_epoch: LeaderEpoch(i32::from_be_bytes(field::<PARTITION_LEADER_EPOCH, 4>(
                header,
            ))),
            magic,
            crc: u32::from_be_bytes(field::<CRC, 4>(header)),
            attributes,
            last_offset_delta,
            base_timestamp: Timestamp(i64::from_be_bytes(field::<BASE_TIMESTAMP, 8>(header))),
            max_timestamp: Timestamp(i64::from_be_bytes(field::<MAX_TIMESTAMP, 8>(header))),
            producer_id: (producer_id >= 0).then_some(ProducerId(producer_id)),
            producer_epoch: ProducerEpoch(i16::from_be_bytes(field::<PRODUCER_EPOCH, 2>(header))),
            base_sequence: i32::from_be_bytes(field::<BASE_SEQUENCE, 4>(header)),
            record_count,
        })
    }

    /// Returns the error for bytes that are shorter than a v2 header. A batch in an old format may
    /// be that short, so if the magic byte is there, this reports the old format rather than a
    /// truncated batch.
    fn short_header_error(bytes: &[u8]) -> BatchError {
        match bytes
            .get(MAGIC)
            .map(|&magic| check_magic(magic.cast_signed()))
        {
            Some(Err(error)) => error,
            Some(Ok(())) | None => BatchError::Truncated {
                needed: HEADER_LEN,
                available: bytes.len(),
            },
        }
    }

    /// Encodes the header. The checksum is written as it is, not computed.
    #[must_use]
    pub fn to_bytes(&self) -> [u8; HEADER_LEN] {
        let mut out = [0; HEADER_LEN];
        let producer_id = self.producer_id.map_or(-1, |id| id.0);
        set_field::<BASE_OFFSET, 8>(&mut out, self.base_offset.0.to_be_bytes());
        set_field::<BATCH_LENGTH, 4>(&mut out, self.batch_length.to_be_bytes());
        set_field::<PARTITION_LEADER_EPOCH, 4>(&mut out, self.leader_epoch.0.to_be_bytes());
        set_field::<MAGIC, 1>(&mut out, self.magic.to_be_bytes());
        set_field::<CRC, 4>(&mut out, self.crc.to_be_bytes());
        set_field::<ATTRIBUTES, 2>(&mut out, self.attributes.bits().to_be_bytes());
        set_field::<LAST_OFFSET_DELTA, 4>(&mut out, self.last_offset_delta.to_be_bytes());
        set_field::<BASE_TIMESTAMP, 8>(&mut out, self.base_timestamp.0.to_be_bytes());
        set_field::<MAX_TIMESTAMP, 8>(&mut out, self.max_timestamp.0.to_be_bytes());
        set_field::<PRODUCER_ID, 8>(&mut out, producer_id.to_be_bytes());
        set_field::<PRODUCER_EPOCH, 2>(&mut out, self.producer_epoch.0.to_be_bytes());
        set_field::<BASE_SEQUENCE, 4>(&mut out, self.base_sequence.to_be_bytes());
        set_field::<RECORD_COUNT, 4>(&mut out, self.record_count.to_be_bytes());
        out
    }

    /// Size of the whole batch in bytes.
    #[must_use]
    pub fn size_in_bytes(&self) -> usize {
        LOG_OVERHEAD.saturating_add(usize::try_from(self.batch_length).unwrap_or(0))
    }

    /// Offset of the last record.
    #[must_use]
    pub fn last_offset(&self) -> Offset {
        self.base_offset.plus(i64::from(self.last_offset_delta))
    }

    /// The offset after the last record.
    #[must_use]
    pub fn next_offset(&self) -> Offset {
        self.last_offset().next()
    }

    /// Sequence number of the last record; -1 without a producer id.
    #[must_use]
    pub fn last_sequence(&self) -> i32 {
        if self.producer_id.is_none() || self.base_sequence < 0 {
            return -1;
        }
        sequence::add(self.base_sequence, self.last_offset_delta)
    }

    /// The codec of the record section.
    #[must_use]
    pub fn codec(&self) -> Codec {
        self.attributes.codec()
    }
}

fn check_magic(magic: i8) -> Result<(), BatchError> {
    match magic {
        MAGIC_V2 => Ok(()),
        0 | 1 => Err(BatchError::OldMagic { magic }),
        _ => Err(BatchError::UnknownMagic { magic }),
    }
}
