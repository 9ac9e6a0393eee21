//! The settings of a producer.

use std::time::Duration;

use records::Codec;

/// Which replicas must acknowledge a batch.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Acks {
    /// None. The offset stays unknown, and a loss goes unnoticed.
    None,
    /// The leader.
    Leader,
    /// All in-sync replicas.
    #[default]
    All,
}

/// Options of a producer.
#[derive(Clone, Debug)]
pub struct ProducerOptions {
    /// Compression codec.
    pub codec: Codec,
    /// Compression level. `None` uses the codec's default.
    pub level: Option<i32>,
    /// Which replicas must acknowledge a batch.
    pub acks: Acks,
    /// Whether the broker discards duplicates. Requires [`Acks::All`].
    pub idempotent: bool,
    /// How long an incomplete batch waits for more records.
    pub linger: Duration,
    /// A batch is sent when it reaches this size. Larger records are sent alone.
    pub batch_bytes: usize,
    /// Limit on the size of a record.
    pub record_bytes_max: usize,
    /// Bytes of unacknowledged records, beyond which [`Producer::send`](crate::Producer::send)
    /// waits.
    pub buffer_bytes: u32,
    /// How long a batch is retried, counted from its first attempt.
    pub delivery_timeout: Duration,
    /// Whether sending to a topic that does not exist may create it.
    pub create_topics: bool,
}

impl Default for ProducerOptions {
    fn default() -> Self {
        ProducerOptions {
            codec: Codec::None,
            level: None,
            acks: Acks::All,
            idempotent: true,
            linger: Duration::from_millis(5),
            batch_bytes: 256 * 1024,
            record_bytes_max: 1024 * 1024,
            buffer_bytes: 32 * 1024 * 1024,
            delivery_timeout: Duration::from_secs(120),
            create_topics: true,
        }
    }
}
