//! The broker settings whose names begin with `log.`, sorted by name.

use super::key::ConfigKey;
use super::key::ValidValues::{
    Any, Directories, Directory, EachOf, Fraction, OneOf, Positive, Range,
};
use super::key::ValueType::{Boolean, Double, Int, List, Long, String as Text};

const INT_MAX: i64 = i32::MAX as i64;
const LONG_MAX: i64 = i64::MAX;

pub(crate) const LOG_KEYS: &[ConfigKey] = &[
    ConfigKey::broker(
        "log.cleaner.backoff.ms",
        Long,
        Some("15000"),
        Range(0, LONG_MAX),
        "How long the cleaner pauses when no log needs compaction.",
    )
    .live(),
    ConfigKey::broker(
        "log.cleaner.dedupe.buffer.size",
        Long,
        Some("134217728"),
        Range(1_048_576, LONG_MAX),
        "The memory that all cleaner threads together use for keys, 16 bytes for each key. A log with more keys is compacted in several runs.",
    )
    .live()
    .differs("Kafka uses 24 bytes for each key"),
    ConfigKey::broker(
        "log.cleaner.delete.retention.ms",
        Long,
        Some("86400000"),
        Range(0, LONG_MAX),
        "Default of the topic setting delete.retention.ms.",
    )
    .live(),
    ConfigKey::broker(
        "log.cleaner.enable",
        Boolean,
        Some("true"),
        Any,
        "Whether topics with cleanup.policy=compact are compacted.",
    ),
    ConfigKey::broker(
        "log.cleaner.io.buffer.load.factor",
        Double,
        Some("0.9"),
        Fraction,
        "How full the cleaner's memory for keys may get. A higher value is slower.",
    )
    .live(),
    ConfigKey::broker(
        "log.cleaner.io.max.bytes.per.second",
        Double,
        Some("1.7976931348623157E308"),
        Positive,
        "The rate at which all cleaner threads together may read and write.",
    )
    .live(),
    ConfigKey::broker(
        "log.cleaner.max.compaction.lag.ms",
        Long,
        Some("9223372036854775807"),
        Range(1, LONG_MAX),
        "Default of the topic setting max.compaction.lag.ms.",
    )
    .live(),
    ConfigKey::broker(
        "log.cleaner.min.cleanable.ratio",
        Double,
        Some("0.5"),
        Fraction,
        "Default of the topic setting min.cleanable.dirty.ratio.",
    )
    .live(),
    ConfigKey::broker(
        "log.cleaner.min.compaction.lag.ms",
        Long,
        Some("0"),
        Range(0, LONG_MAX),
        "Default of the topic setting min.compaction.lag.ms.",
    )
    .live(),
    ConfigKey::broker(
        "log.cleaner.threads",
        Int,
        Some("1"),
        Range(0, INT_MAX),
        "How many logs are compacted at the same time. 0 switches compaction off.",
    )
    .differs("Kafka can change it at run time"),
    ConfigKey::broker(
        "log.cleanup.policy",
        List,
        Some("delete"),
        EachOf(&["compact", "delete"]),
        "Default of the topic setting cleanup.policy.",
    )
    .live(),
    ConfigKey::broker(
        "log.dir",
        Text,
        Some("walser-data"),
        Directory,
        "The directory for all data, if log.dirs is not set. 'walser start --data-dir' sets log.dirs.",
    )
    .high()
    .differs("Kafka's default is /tmp/kafka-logs"),
    ConfigKey::broker(
        "log.dir.reserve.bytes",
        Long,
        Some("-1"),
        Range(-1, LONG_MAX),
        "Disk space that producers cannot use. When less is free, their records are refused with KAFKA_STORAGE_ERROR until there is room again; reads, deletions, retention, offset commits and metadata changes continue. -1 reserves 5 % of the disk, at least 1 GiB and at most 5 GiB, but never more than a tenth. 0 lets producers fill the disk.",
    )
    .live()
    .differs("Kafka has no such setting; it fills the disk and then takes the log directory offline"),
    ConfigKey::broker(
        "log.dirs",
        List,
        None,
        Directories,
        "The directories for the data, one for each disk, separated by commas. Overrides log.dir. A new partition goes to the directory with the fewest partitions. When one directory fails, the partitions in the others stay available.",
    )
    .high()
    .differs("Kafka reads nothing from a failed directory; Walser still serves the durable records"),
    ConfigKey::broker(
        "log.durability",
        Text,
        Some("fsync"),
        OneOf(&["fsync", "relaxed"]),
        "Default of the topic setting durability.",
    )
    .live()
    .high()
    .differs("Kafka has no such setting and behaves like 'relaxed'"),
    ConfigKey::broker(
        "log.flush.interval.messages",
        Long,
        Some("9223372036854775807"),
        Range(1, LONG_MAX),
        "Default of the topic setting flush.messages.",
    )
    .live(),
    ConfigKey::broker(
        "log.flush.interval.ms",
        Long,
        None,
        Range(0, LONG_MAX),
        "Default of the topic setting flush.ms. Falls back to log.flush.scheduler.interval.ms.",
    )
    .live(),
    ConfigKey::broker(
        "log.flush.offset.checkpoint.interval.ms",
        Int,
        Some("60000"),
        Range(1, INT_MAX),
        "How often the broker checkpoints the offset up to which each log is on stable storage. After a crash, the broker checks the records beyond that offset.",
    )
    .low(),
    ConfigKey::broker(
        "log.flush.scheduler.interval.ms",
        Long,
        Some("9223372036854775807"),
        Range(1, LONG_MAX),
        "Default of the topic setting flush.ms if log.flush.interval.ms is not set.",
    )
    .low()
    .differs("In Kafka this is how often flush.ms is checked, so flush.ms alone does nothing there"),
    ConfigKey::broker(
        "log.index.interval.bytes",
        Int,
        Some("4096"),
        Range(0, INT_MAX),
        "Default of the topic setting index.interval.bytes.",
    )
    .live(),
    ConfigKey::broker(
        "log.index.size.max.bytes",
        Int,
        Some("10485760"),
        Range(4, INT_MAX),
        "Default of the topic setting segment.index.bytes.",
    )
    .live(),
    ConfigKey::broker(
        "log.message.timestamp.after.max.ms",
        Long,
        Some("3600000"),
        Range(0, LONG_MAX),
        "Default of the topic setting message.timestamp.after.max.ms.",
    )
    .live(),
    ConfigKey::broker(
        "log.message.timestamp.before.max.ms",
        Long,
        Some("9223372036854775807"),
        Range(0, LONG_MAX),
        "Default of the topic setting message.timestamp.before.max.ms.",
    )
    .live(),
    ConfigKey::broker(
        "log.message.timestamp.type",
        Text,
        Some("CreateTime"),
        OneOf(&["CreateTime", "LogAppendTime"]),
        "Default of the topic setting message.timestamp.type.",
    )
    .live(),
    ConfigKey::broker(
        "log.retention.bytes",
        Long,
        Some("-1"),
        Range(-1, LONG_MAX),
        "Default of the topic setting retention.bytes.",
    )
    .live()
    .high(),
    ConfigKey::broker(
        "log.retention.check.interval.ms",
        Long,
        Some("300000"),
        Range(1, LONG_MAX),
        "How often the broker looks for segments whose retention time has passed.",
    ),
    ConfigKey::broker(
        "log.retention.hours",
        Int,
        Some("168"),
        Range(-1, INT_MAX),
        "Default of the topic setting retention.ms, in hours. log.retention.minutes and log.retention.ms override it.",
    )
    .high(),
    ConfigKey::broker(
        "log.retention.minutes",
        Int,
        None,
        Range(-1, INT_MAX),
        "Default of the topic setting retention.ms, in minutes. log.retention.ms overrides it.",
    )
    .high(),
    ConfigKey::broker(
        "log.retention.ms",
        Long,
        None,
        Range(-1, LONG_MAX),
        "Default of the topic setting retention.ms. -1 keeps records forever.",
    )
    .live()
    .high(),
    ConfigKey::broker(
        "log.roll.hours",
        Int,
        Some("168"),
        Range(1, INT_MAX),
        "Default of the topic setting segment.ms, in hours. log.roll.ms overrides it.",
    )
    .high(),
    ConfigKey::broker(
        "log.roll.ms",
        Long,
        None,
        Range(1, LONG_MAX),
        "Default of the topic setting segment.ms.",
    )
    .live()
    .high(),
    ConfigKey::broker(
        "log.background.percent.min",
        Int,
        Some("10"),
        Range(1, 100),
        "The minimum percentage of time that a consumer of old records may keep reading while it delays the disk syncs of producers. Compaction, damage checks and moves between disks have the same minimum, but never more than 50 percent.",
    )
    .live()
    .differs("Kafka has no such setting and limits background work only by fixed rates"),
    ConfigKey::broker(
        "log.scrub.bytes.per.second",
        Long,
        Some("16777216"),
        Range(1, LONG_MAX),
        "The rate at which the broker reads records to check them for damage. The default, 16 MiB/s, checks a TiB in 18 hours.",
    )
    .live()
    .differs("Kafka has no such setting and finds damage only when a record is read"),
    ConfigKey::broker(
        "log.scrub.interval.ms",
        Long,
        Some("604800000"),
        Range(-1, LONG_MAX),
        "How often all records are checked for damage, from the start of one pass to the start of the next. -1 switches the check off.",
    )
    .live()
    .differs("Kafka has no such setting and finds damage only when a record is read"),
    ConfigKey::broker(
        "log.segment.bytes",
        Int,
        Some("1073741824"),
        Range(1_048_576, INT_MAX),
        "Default of the topic setting segment.bytes.",
    )
    .live()
    .high(),
    ConfigKey::broker(
        "log.segment.delete.delay.ms",
        Long,
        Some("60000"),
        Range(0, LONG_MAX),
        "Default of the topic setting file.delete.delay.ms.",
    )
    .live(),
    ConfigKey::broker(
        "log.sync.replicas",
        Text,
        Some("majority"),
        OneOf(&["majority", "all"]),
        "Default of the topic setting sync.replicas.",
    )
    .live()
    .differs("Kafka has no such setting and waits for no sync"),
];
