//! The table of topic settings, sorted by name.
//!
//! A topic key without a default of its own takes the value of its strongest broker
//! synonym that is set, or of the first that has a default.

use super::key::ValidValues::{Any, EachOf, Fraction, OneOf, Range, RangeOrDefault};
use super::key::ValueType::{Boolean, Double, Int, List, Long, String as Text};
use super::key::{ConfigKey, Synonym};

const INT_MAX: i64 = i32::MAX as i64;
const LONG_MAX: i64 = i64::MAX;

pub(crate) const fn synonym(name: &'static str) -> Synonym {
    Synonym { name, factor: 1 }
}

const fn scaled_synonym(name: &'static str, factor: i64) -> Synonym {
    Synonym { name, factor }
}

/// The topic setting that keeps other protocols out of the topic of an AMQP queue.
pub const AMQP_ONLY: &str = "amqp.only";

/// Every topic setting, sorted by name.
pub static TOPIC_KEYS: &[ConfigKey] = &[
    ConfigKey::topic(
        AMQP_ONLY,
        Boolean,
        Any,
        &[],
        "Whether only AMQP and STOMP may read and write the topic of a queue, on a broker with authentication. Super users can still read it. The broker sets this if the user who declares the queue has only a RabbitMQ permission pattern for it, and may not create the topic.",
    )
    .with_default("false")
    .low()
    .not_in_kafka("Kafka has no AMQP queues"),
    ConfigKey::topic(
        "cleanup.policy",
        List,
        EachOf(&["compact", "delete"]),
        &[synonym("log.cleanup.policy")],
        "What happens to old records. 'delete' drops segments whose retention has passed. 'compact' keeps only the last record of each key, and refuses records without a key. An empty value keeps everything.",
    ),
    ConfigKey::topic(
        "compression.gzip.level",
        Int,
        RangeOrDefault(1, 9),
        &[synonym("compression.gzip.level")],
        "The compression level if compression.type is gzip.",
    ),
    ConfigKey::without_effect(
        "compression.lz4.level",
        Int,
        "9",
        Range(1, 17),
        "In Kafka, the level when compression.type is lz4; Walser has one level.",
    ),
    ConfigKey::topic(
        "compression.type",
        Text,
        OneOf(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]),
        &[synonym("compression.type")],
        "How batches are stored. 'producer' keeps them as the producer sent them. Any other value recompresses batches that came in another form.",
    ),
    ConfigKey::topic(
        "compression.zstd.level",
        Int,
        Range(-131_072, 22),
        &[synonym("compression.zstd.level")],
        "The compression level if compression.type is zstd.",
    ),
    ConfigKey::topic("confluent.key.schema.validation", Boolean, Any, &[], "Whether the key of each new record must be null, or carry the schema id of a version that is not deleted in the subject TOPIC-key. The leader then decompresses every batch.").with_default("false").low().not_in_kafka("Apache Kafka has no schema registry"),
    ConfigKey::topic("confluent.value.schema.validation", Boolean, Any, &[], "Whether the value of each new record must be null, or carry the schema id of a version that is not deleted in the subject TOPIC-value. The leader then decompresses every batch.").with_default("false").low().not_in_kafka("Apache Kafka has no schema registry"),
    ConfigKey::topic(
        "delete.retention.ms",
        Long,
        Range(0, LONG_MAX),
        &[synonym("log.cleaner.delete.retention.ms")],
        "How long compaction keeps tombstones and transaction markers. A consumer that lags less than this sees every deletion.",
    ),
ConfigKey::topic("delivery.delay", Boolean, Any, &[], "Whether a record with the header walser-deliver-at or walser-deliver-after is held back until that time. Once enabled, this setting cannot be disabled, and the topic cannot be compacted.").with_default("false").not_in_kafka("Kafka has no such setting and delivers every record at once"),
    ConfigKey::topic(
        "durability",
        Text,
        OneOf(&["fsync", "relaxed"]),
        &[synonym("log.durability")],
        "What an acknowledgement with acks=all means. 'fsync': the record is on stable storage. 'relaxed': it is in the page cache, and a power failure may lose it; flush.messages and flush.ms limit how much.",
    )
    .high()
    .not_in_kafka("Kafka has no such setting and behaves like 'relaxed'"),
ConfigKey::topic("errors.deadletterqueue.group.enable", Boolean, Any, &[], "Whether share groups may write their dead letters to this topic.").with_default("false"),
    ConfigKey::topic(
        "file.delete.delay.ms",
        Long,
        Range(0, LONG_MAX),
        &[synonym("log.segment.delete.delay.ms")],
        "How long the files of a dropped segment stay on disk for reads that are still in progress.",
    )
    .low(),
    ConfigKey::topic(
        "flush.messages",
        Long,
        Range(1, LONG_MAX),
        &[synonym("log.flush.interval.messages")],
        "With durability=relaxed, how many records a partition may acknowledge before it is synced. 1 syncs every record. No effect with durability=fsync, which always syncs.",
    ),
    ConfigKey::topic(
        "flush.ms",
        Long,
        Range(0, LONG_MAX),
        &[synonym("log.flush.interval.ms"), synonym("log.flush.scheduler.interval.ms")],
        "With durability=relaxed, how many milliseconds after an append a partition is synced at the latest. 0 syncs before each acknowledgement. No effect with durability=fsync, which always syncs.",
    )
    .differs("Kafka checks it only every log.flush.scheduler.interval.ms, which is never by default; values from 1 to 9 count as 10"),
    ConfigKey::topic("follower.replication.throttled.replicas", List, Any, &[], "The followers that are throttled while they are out of sync: PARTITION:NODE, or * for all. New replicas are always throttled.").with_default("").low(),
    ConfigKey::topic(
        "index.interval.bytes",
        Int,
        Range(0, INT_MAX),
        &[synonym("log.index.interval.bytes")],
        "The number of record bytes between two entries of the offset index.",
    )
    .low(),
ConfigKey::topic("journal.enable", Boolean, Any, &[], "Whether records become durable through the journal, which syncs all partitions at once. The journal keeps a second copy of each record until it reuses that space. With false, each partition syncs its own segment, which is slower, but no copy of a deleted record remains in the journal.").with_default("true").low().not_in_kafka("Kafka has no journal"),
    ConfigKey::topic("key.index.enable", Boolean, Any, &[], "Whether each replica keeps an index of record keys, RocketMQ keys and message ids, so that a search does not have to scan the topic. The index takes 8 bytes for each key and id. Existing records are indexed in the background. A topic that stores MQTT messages always has the index.").with_default("false").low().not_in_kafka("Kafka has no index of keys"),
    ConfigKey::topic("leader.replication.throttled.replicas", List, Any, &[], "The leaders that are throttled when they send to out-of-sync followers: PARTITION:NODE, or * for all. Sending to replicas that a move adds is always throttled.").with_default("").low(),
    ConfigKey::topic("local.retention.bytes", Long, Range(-2, LONG_MAX), &[synonym("log.local.retention.bytes")], "With remote.storage.enable, the size at which a partition drops uploaded segments from its disks. -2 means retention.bytes."),
    ConfigKey::topic("local.retention.ms", Long, Range(-2, LONG_MAX), &[synonym("log.local.retention.ms")], "With remote.storage.enable, how many milliseconds after its newest record an uploaded segment is dropped from the disks. -2 means retention.ms."),
    ConfigKey::topic(
        "max.compaction.lag.ms",
        Long,
        Range(1, LONG_MAX),
        &[synonym("log.cleaner.max.compaction.lag.ms")],
        "The longest time that a record may stay uncompacted, whatever min.cleanable.dirty.ratio says. Segments are closed early enough for it.",
    ),
    ConfigKey::topic(
        "max.decompressed.message.bytes",
        Int,
        Range(1, INT_MAX),
        &[synonym("max.decompressed.message.bytes")],
        "The largest decompressed size of one record in a compressed batch, counting its key, value and headers. A whole batch is always limited to 64 MiB.",
    ),
    ConfigKey::topic(
        "max.message.bytes",
        Int,
        Range(0, INT_MAX),
        &[synonym("message.max.bytes")],
        "The largest record batch, as it is stored.",
    )
    .high(),
    ConfigKey::topic(
        "message.timestamp.after.max.ms",
        Long,
        Range(0, LONG_MAX),
        &[synonym("log.message.timestamp.after.max.ms")],
        "How far a record's timestamp may be ahead of the broker's clock. Records further ahead are refused with INVALID_TIMESTAMP.",
    ),
    ConfigKey::topic(
        "message.timestamp.before.max.ms",
        Long,
        Range(0, LONG_MAX),
        &[synonym("log.message.timestamp.before.max.ms")],
        "How far a record's timestamp may be behind the broker's clock. Records further behind are refused with INVALID_TIMESTAMP.",
    ),
    ConfigKey::topic(
        "message.timestamp.type",
        Text,
        OneOf(&["CreateTime", "LogAppendTime"]),
        &[synonym("log.message.timestamp.type")],
        "Which clock gives records their timestamps. CreateTime: the producer's. LogAppendTime: the broker's.",
    ),
    ConfigKey::topic(
        "min.cleanable.dirty.ratio",
        Double,
        Fraction,
        &[synonym("log.cleaner.min.cleanable.ratio")],
        "The fraction of a partition that must be uncompacted before it is compacted. A lower value compacts more often and saves disk space.",
    ),
    ConfigKey::topic(
        "min.compaction.lag.ms",
        Long,
        Range(0, LONG_MAX),
        &[synonym("log.cleaner.min.compaction.lag.ms")],
        "The minimum age of a record before it may be compacted.",
    ),
    ConfigKey::topic(
        "min.insync.replicas",
        Int,
        Range(1, INT_MAX),
        &[synonym("min.insync.replicas")],
        "The minimum number of in-sync replicas (ISR) for a write with acks=all. With fewer, the write is refused with NOT_ENOUGH_REPLICAS.",
    )
    .high(),
    ConfigKey::without_effect(
        "preallocate",
        Boolean,
        "false",
        Any,
        "In Kafka, whether a new segment file gets its full size at once.",
    ),
ConfigKey::without_effect("remote.copy.lag.bytes", Long, "-1", Range(-1, LONG_MAX), "In Kafka, how much newer data a segment waits for before it is tiered; Walser uploads it at once."),
ConfigKey::without_effect("remote.copy.lag.ms", Long, "0", Range(-1, LONG_MAX), "In Kafka, how long a segment waits before it is tiered; Walser uploads it at once."),
    ConfigKey::topic("remote.log.copy.disable", Boolean, Any, &[], "Whether a tiered topic stops its uploads. Records that are already in object storage stay readable, and the local retention has no effect.").with_default("false").low(),
    ConfigKey::topic("remote.log.delete.on.disable", Boolean, Any, &[], "Whether remote.storage.enable may be switched off, which deletes the topic's records in the bucket.").with_default("false").low(),
    ConfigKey::topic("remote.storage.enable", Boolean, Any, &[], "Whether the topic uses tiered storage: closed segments move to the object storage at remote.storage.url. Retention then covers both tiers. The topic cannot be compacted.").with_default("false"),
    ConfigKey::topic(
        "retention.bytes",
        Long,
        Range(-1, LONG_MAX),
        &[synonym("log.retention.bytes")],
        "The size at which a partition drops its oldest segments. -1 sets no limit.",
    )
    .high(),
    ConfigKey::topic(
        "retention.ms",
        Long,
        Range(-1, LONG_MAX),
        &[
            synonym("log.retention.ms"),
            scaled_synonym("log.retention.minutes", 60_000),
            scaled_synonym("log.retention.hours", 3_600_000),
        ],
        "How many milliseconds after its newest record a segment is dropped. -1 keeps it forever.",
    )
    .high(),
    ConfigKey::topic(
        "segment.bytes",
        Int,
        Range(1_048_576, INT_MAX),
        &[synonym("log.segment.bytes")],
        "The size at which a segment file is closed and the next one begins. Retention drops whole segments.",
    ),
    ConfigKey::topic(
        "segment.index.bytes",
        Int,
        Range(4, INT_MAX),
        &[synonym("log.index.size.max.bytes")],
        "The size of an offset index at which its segment is closed.",
    )
    .low(),
    ConfigKey::without_effect(
        "segment.jitter.ms",
        Long,
        "0",
        Range(0, LONG_MAX),
        "In Kafka, the maximum random time that is subtracted from segment.ms, so that segments do not all close at once.",
    ),
    ConfigKey::topic(
        "segment.ms",
        Long,
        Range(1, LONG_MAX),
        &[synonym("log.roll.ms"), scaled_synonym("log.roll.hours", 3_600_000)],
        "How many milliseconds after its first record a segment is closed even if it is not full, so that retention can drop it.",
    ),
    ConfigKey::topic(
        "sync.replicas",
        Text,
        OneOf(&["majority", "all"]),
        &[synonym("log.sync.replicas")],
        "Which in-sync replicas sync a record before acks=all acknowledges it. 'majority': all have written it, and all but one have synced it, if those are a majority of the replicas and at least min.insync.replicas. 'all': each has synced it, so a stall of any disk delays the acknowledgement. 'majority' acts like 'all' with min.insync.replicas=1, unclean.leader.election.enable or crash.recovery.wait.ms.",
    )
    .not_in_kafka("Kafka has no such setting and waits for no sync"),
    ConfigKey::topic(
        "unclean.leader.election.enable",
        Boolean,
        Any,
        &[synonym("unclean.leader.election.enable")],
        "Whether a replica that is not in sync may become leader if no in-sync replica is left. Records may be lost. It makes no difference to partitions with one replica.",
    )
    .high(),
];
