//! Kafka's record batches: parsing, building, checksums and compression. No I/O.
//!
//! This crate owns record batch format v2, the only one that a Kafka 4 broker accepts, and the
//! number types that all layers share. Reading a batch never copies it: [`Batch`] borrows the bytes
//! it was parsed from, and [`Record`] borrows the record section.
//!
//! It also has Kafka's hash of keys, and the id that is derived from a record's topic, partition
//! and offset.
//!
//! All input is treated as hostile. Every length is checked against the remaining bytes before it
//! is used, and no declared length determines an allocation.
//!
//! Deliberately absent: disk, network, clock, and the record formats v0 and v1.

pub mod batch;
pub mod builder;
pub mod codec;
pub mod control;
pub mod crc;
mod cursor;
pub mod delivery;
mod header;
pub mod id;
mod ids;
pub mod murmur2;
pub mod patch;
pub mod recompress;
pub mod record;
pub mod sequence;
pub mod stamps;
pub mod varint;

pub use batch::{Batch, Batches, batches};
pub use builder::{BatchBuilder, BuildError};
pub use codec::kind::{Codec, CodecError};
pub use control::{ControlError, ControlKind, EndTxnMarker};
pub use cursor::Cursor;
pub use header::{Attributes, BatchError, BatchHeader, HEADER_LEN, LOG_OVERHEAD, TimestampType};
pub use ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};
pub use patch::{PREFIX_LEN, append_time_header, patched_header, patched_prefix};
pub use recompress::{RecompressError, recompress, recompress_section};
pub use record::{Headers, Record, RecordError, Records, RecordsSummary, check_records};
