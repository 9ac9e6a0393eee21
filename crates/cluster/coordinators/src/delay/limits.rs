//! The limits of delayed delivery.

/// Delay of a message (one leap year). A later time is probably in the wrong unit.
/// RocketMQ: 1 day, and 3 days over Remoting.
pub const DELAY_MS_MAX: i64 = 366 * 24 * 3_600_000;

/// Offset ranges with waiting records that one partition remembers, 40 bytes each. Beyond that, neighbours
/// are merged, and a delivery reads more of the log.
pub const SPANS_MAX: usize = if cfg!(test) { 8 } else { 16 * 1024 };

/// Marks that a snapshot may hold. A partition needs more than two only while transactions end late.
pub const MARKS_MAX: usize = 64 * 1024;

/// The largest delayed record before compression. Its copy has to fit the log's limit on decompression.
pub const RECORD_BYTES_MAX: usize = 16 << 20;

/// The largest stored batch after decompression: twice what the log accepts.
pub const SECTION_BYTES_MAX: usize = 128 << 20;

/// A batch of copies is closed at this size, so that it fits the default fetch size of every client.
pub const BATCH_BYTES: usize = 256 << 10;

/// Open transactions (half messages) in one partition. Each uses 24 bytes in every snapshot.
/// RocketMQ: none found.
pub const HALVES_MAX: usize = 65_536;

/// Recalled records in one partition that are not due yet. Each uses 24 bytes in every snapshot.
/// RocketMQ: none found.
pub const RECALLS_MAX: usize = 131_072;

/// Ended half records whose outcome a partition remembers, so that it can confirm a repeated request.
pub const ENDS_REMEMBERED: usize = 4_096;

/// The owners of half records or recalls that a new leader reads for one request. It knows all after 128 requests.
pub const OWNERS_READ_MAX: usize = 1_024;
