//! The table of group settings, and the broker settings for groups, each sorted by name.
//!
//! The default of the group setting `KIND.NAME` is the broker setting `group.KIND.NAME`. The broker
//! settings `group.KIND.min.NAME` and `group.KIND.max.NAME`, where they exist, bound what a group
//! may set.

use super::key::ValidValues::{Any, AnyCaseOf, OffsetReset, OneOf, Range, TopicOrEmpty};
use super::key::ValueType::{Boolean, Int, List, Long, String as Text};
use super::key::{ConfigKey, ValidValues};
use super::topic_keys::synonym;

const NOT_NEGATIVE: ValidValues = Range(0, i32::MAX as i64);
const POSITIVE: ValidValues = Range(1, i32::MAX as i64);

/// Every group setting, sorted by name.
pub static GROUP_KEYS: &[ConfigKey] = &[
    ConfigKey::group("consumer.assignment.interval.ms", Int, NOT_NEGATIVE, &[synonym("group.consumer.assignment.interval.ms")], "The shortest time between two assignments of a consumer group. Changes during this interval are combined into one assignment."),
    ConfigKey::group("consumer.heartbeat.interval.ms", Int, POSITIVE, &[synonym("group.consumer.heartbeat.interval.ms")], "How often the members of a consumer group send heartbeats."),
    ConfigKey::group("consumer.session.timeout.ms", Int, POSITIVE, &[synonym("group.consumer.session.timeout.ms")], "How long after its last heartbeat a member is removed from a consumer group."),
    ConfigKey::group("errors.deadletterqueue.copy.record.enable", Boolean, Any, &[], "Whether a dead letter contains the key and value of the failed record. Otherwise, the dead letter contains only the record's location, and the source's retention can delete its content.").with_default("true"),
    ConfigKey::group("errors.deadletterqueue.topic.name", Text, TopicOrEmpty, &[], "The dead-letter topic (DLQ) for records that a share group rejects, or that reach share.delivery.count.limit. Without a dead-letter topic, the group skips these records.").with_default(""),
    crate::protocols::rocketmq::keys::CONSUME_ORDER,
    ConfigKey::group("share.assignment.interval.ms", Int, NOT_NEGATIVE, &[synonym("group.share.assignment.interval.ms")], "The shortest time between two assignments of a share group. Changes during this interval are combined into one assignment."),
    ConfigKey::group("share.auto.offset.reset", Text, OffsetReset, &[], "Where a share group starts in a partition that it has not read yet.").with_default("latest"),
    ConfigKey::group("share.delivery.count.limit", Int, Range(2, 25), &[synonym("group.share.delivery.count.limit")], "The maximum number of delivery attempts for a record. After the last attempt, the group dead-letters or skips the record."),
    ConfigKey::group("share.heartbeat.interval.ms", Int, POSITIVE, &[synonym("group.share.heartbeat.interval.ms")], "How often the members of a share group send heartbeats."),
    ConfigKey::group("share.isolation.level", Text, OneOf(&["read_committed", "read_uncommitted"]), &[], "Whether a share group receives records of open and aborted transactions.").with_default("read_uncommitted"),
    ConfigKey::group("share.partition.max.record.locks", Int, Range(100, 10_000), &[synonym("group.share.partition.max.record.locks")], "How many records of one partition may be in flight."),
    ConfigKey::group("share.record.lock.duration.ms", Int, Range(1000, 3_600_000), &[synonym("group.share.record.lock.duration.ms")], "How long a member has to acknowledge a record before it is delivered again."),
    ConfigKey::group("share.renew.acknowledge.enable", Boolean, Any, &[], "Whether members may renew the lock of a record.").with_default("true"),
    ConfigKey::group("share.retry.backoff.max.ms", Int, NOT_NEGATIVE, &[], "The maximum backoff before a record is redelivered.").with_default("60000").not_in_kafka("Kafka has no such setting"),
    ConfigKey::group("share.retry.backoff.ms", Int, NOT_NEGATIVE, &[], "The backoff before a record's second delivery. The backoff doubles with each further delivery.").with_default("0").not_in_kafka("Kafka has no such setting and delivers again at once"),
    ConfigKey::group("share.session.timeout.ms", Int, POSITIVE, &[synonym("group.share.session.timeout.ms")], "How long after its last heartbeat a member is removed from a share group."),
    ConfigKey::group("streams.acceptable.recovery.lag", Long, Range(0, i64::MAX), &[synonym("group.streams.acceptable.recovery.lag")], "How many records a state store may be behind and still count as caught up."),
    ConfigKey::group("streams.assignment.interval.ms", Int, NOT_NEGATIVE, &[synonym("group.streams.assignment.interval.ms")], "The shortest time between two assignments of a streams group. Changes during this interval are combined into one assignment."),
    ConfigKey::group("streams.heartbeat.interval.ms", Int, POSITIVE, &[synonym("group.streams.heartbeat.interval.ms")], "How often the members of a streams group send heartbeats."),
    ConfigKey::group("streams.initial.rebalance.delay.ms", Int, NOT_NEGATIVE, &[synonym("group.streams.initial.rebalance.delay.ms")], "How long the first member of an empty streams group waits for others."),
    ConfigKey::group("streams.num.standby.replicas", Int, NOT_NEGATIVE, &[synonym("group.streams.num.standby.replicas")], "The number of standby replicas of each stateful task."),
    ConfigKey::group("streams.session.timeout.ms", Int, POSITIVE, &[synonym("group.streams.session.timeout.ms")], "How long after its last heartbeat a member is removed from a streams group."),
    ConfigKey::group("streams.task.offset.interval.ms", Int, POSITIVE, &[synonym("group.streams.task.offset.interval.ms")], "How often members report the offsets of their state stores."),
];

macro_rules! default_of {
    ($name:literal, $value_type:ident, $default:literal, $valid:expr) => {{
        let doc = concat!("Default of the group setting ", $name, ".");
        ConfigKey::broker(
            concat!("group.", $name),
            $value_type,
            Some($default),
            $valid,
            doc,
        )
        .live()
    }};
}

const fn lower_bound_key(
    name: &'static str,
    default: &'static str,
    valid: ValidValues,
) -> ConfigKey {
    let doc = "The lowest value that a group may set for itself.";
    ConfigKey::broker(name, Int, Some(default), valid, doc)
        .low()
        .live()
}

const fn upper_bound_key(
    name: &'static str,
    default: &'static str,
    valid: ValidValues,
) -> ConfigKey {
    ConfigKey {
        doc: "The highest value that a group may set for itself.",
        ..lower_bound_key(name, default, valid)
    }
}

/// The broker settings whose names begin with `group.`.
pub(crate) const KEYS_FOR_GROUPS: &[ConfigKey] = &[
    default_of!("consumer.assignment.interval.ms", Int, "1000", NOT_NEGATIVE),
    ConfigKey::broker("group.consumer.assignors", List, Some("uniform,range"), Any, "The assignors that members of a consumer group may ask for: uniform, range or both. The first is the default.").differs("Kafka also runs classes of your own"),
    default_of!("consumer.heartbeat.interval.ms", Int, "5000", POSITIVE),
    upper_bound_key("group.consumer.max.assignment.interval.ms", "15000", NOT_NEGATIVE),
    upper_bound_key("group.consumer.max.heartbeat.interval.ms", "15000", POSITIVE),
    upper_bound_key("group.consumer.max.session.timeout.ms", "60000", POSITIVE),
    ConfigKey::broker("group.consumer.max.size", Int, Some("100000"), POSITIVE, "The largest number of members in a consumer group. A value above the default does not raise the limit.").differs("Kafka sets no limit"),
    ConfigKey::broker("group.consumer.migration.policy", Text, Some("bidirectional"), AnyCaseOf(&["bidirectional", "upgrade", "downgrade", "disabled"]), "Whether a group with members may change from the classic protocol to the consumer protocol (upgrade), and back (downgrade)."),
    lower_bound_key("group.consumer.min.assignment.interval.ms", "0", NOT_NEGATIVE),
    lower_bound_key("group.consumer.min.heartbeat.interval.ms", "5000", POSITIVE),
    lower_bound_key("group.consumer.min.session.timeout.ms", "45000", POSITIVE),
    default_of!("consumer.session.timeout.ms", Int, "45000", POSITIVE),
    ConfigKey::broker(
        "group.initial.rebalance.delay.ms",
        Int,
        Some("3000"),
        NOT_NEGATIVE,
        "How long the first members of an empty group wait for others. An application that starts several members then rebalances only once.",
    ),
    ConfigKey::broker(
        "group.max.session.timeout.ms",
        Int,
        Some("1800000"),
        POSITIVE,
        "The longest session timeout that a group member may ask for.",
    ),
    ConfigKey::broker(
        "group.max.size",
        Int,
        Some("1000"),
        POSITIVE,
        "The largest number of members in a group. Further members are refused with GROUP_MAX_SIZE_REACHED.",
    )
    .differs("Kafka sets no limit; Walser bounds the memory that clients can use"),
    ConfigKey::broker(
        "group.min.session.timeout.ms",
        Int,
        Some("6000"),
        POSITIVE,
        "The shortest session timeout that a group member may ask for.",
    ),
    default_of!("share.assignment.interval.ms", Int, "1000", NOT_NEGATIVE),
    default_of!("share.delivery.count.limit", Int, "5", Range(2, 25)),
    default_of!("share.heartbeat.interval.ms", Int, "5000", POSITIVE),
    upper_bound_key("group.share.max.assignment.interval.ms", "15000", NOT_NEGATIVE),
    upper_bound_key("group.share.max.delivery.count.limit", "10", Range(2, 25)),
    upper_bound_key("group.share.max.heartbeat.interval.ms", "15000", POSITIVE),
    upper_bound_key("group.share.max.partition.max.record.locks", "4000", Range(100, 10_000)),
    upper_bound_key("group.share.max.record.lock.duration.ms", "60000", Range(1000, 3_600_000)),
    upper_bound_key("group.share.max.session.timeout.ms", "60000", POSITIVE),
    ConfigKey::broker("group.share.max.share.sessions", Int, Some("2000"), POSITIVE, "How many share consumers may fetch from this broker at a time."),
    ConfigKey::broker("group.share.max.size", Int, Some("200"), Range(1, 1000), "The largest number of members in a share group."),
    lower_bound_key("group.share.min.assignment.interval.ms", "0", NOT_NEGATIVE),
    lower_bound_key("group.share.min.delivery.count.limit", "2", Range(2, 25)),
    lower_bound_key("group.share.min.heartbeat.interval.ms", "5000", POSITIVE),
    lower_bound_key("group.share.min.partition.max.record.locks", "100", Range(100, 10_000)),
    lower_bound_key("group.share.min.record.lock.duration.ms", "15000", Range(1000, 3_600_000)),
    lower_bound_key("group.share.min.session.timeout.ms", "45000", POSITIVE),
    default_of!("share.partition.max.record.locks", Int, "2000", Range(100, 10_000)),
    default_of!("share.record.lock.duration.ms", Int, "30000", Range(1000, 3_600_000)),
    default_of!("share.session.timeout.ms", Int, "45000", POSITIVE),
    default_of!("streams.acceptable.recovery.lag", Long, "10000", Range(0, i64::MAX)),
    default_of!("streams.assignment.interval.ms", Int, "1000", NOT_NEGATIVE),
    default_of!("streams.heartbeat.interval.ms", Int, "5000", POSITIVE),
    default_of!("streams.initial.rebalance.delay.ms", Int, "3000", NOT_NEGATIVE),
    upper_bound_key("group.streams.max.assignment.interval.ms", "15000", NOT_NEGATIVE),
    upper_bound_key("group.streams.max.heartbeat.interval.ms", "15000", POSITIVE),
    upper_bound_key("group.streams.max.session.timeout.ms", "60000", POSITIVE),
    ConfigKey::broker("group.streams.max.size", Int, Some("100000"), POSITIVE, "The largest number of members in a streams group. A value above the default does not raise the limit.").differs("Kafka sets no limit"),
    upper_bound_key("group.streams.max.standby.replicas", "2", NOT_NEGATIVE),
    lower_bound_key("group.streams.min.assignment.interval.ms", "0", NOT_NEGATIVE),
    lower_bound_key("group.streams.min.heartbeat.interval.ms", "5000", POSITIVE),
    lower_bound_key("group.streams.min.session.timeout.ms", "45000", POSITIVE),
    lower_bound_key("group.streams.min.task.offset.interval.ms", "15000", POSITIVE),
    default_of!("streams.num.standby.replicas", Int, "0", NOT_NEGATIVE),
    default_of!("streams.session.timeout.ms", Int, "45000", POSITIVE),
    default_of!("streams.task.offset.interval.ms", Int, "60000", POSITIVE),
];
