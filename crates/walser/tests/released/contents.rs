//! Describes what a broker serves as text. Equal contents give equal text.
//!
//! The files of releases hold this text, so its format never changes.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use client::{
    Admin, ClientError, Cluster, ConfigResource, ConsumedRecord, Consumer, ConsumerOptions,
    Isolation, OffsetSpec, TopicPartition,
};
use records::{Offset, TimestampType};

/// The source that DescribeConfigs reports for a value set on the topic itself.
const SET_FOR_TOPIC: i8 = 1;

/// The records of `reminders` that were due at the release. One more becomes due on 25
/// December 2027.
const REMINDERS_DUE: usize = 3;

/// Before this time, on 24 December 2027, the last reminder is not due.
pub const LAST_REMINDER_NOT_BEFORE_MS: i64 = 1_829_606_400_000;

/// Describes all topics with their committed records, and the offsets of `groups`.
pub async fn contents(cluster: &Cluster, groups: &[&str]) -> Result<String, ClientError> {
    let admin = Admin::new(cluster);
    let mut text = String::new();
    let mut topics = cluster.topics().await?;
    topics.retain(|topic| !topic.name.starts_with("__"));
    topics.sort_by(|one, other| one.name.cmp(&other.name));

    for topic in topics {
        let resource = ConfigResource::topic(&*topic.name);
        let mut settings = admin.describe_configs(&resource, None).await?;
        settings.retain(|setting| setting.source == SET_FOR_TOPIC);
        settings.sort_by(|one, other| one.name.cmp(&other.name));
        write!(text, "{}", topic.name).unwrap();
        for setting in settings {
            write!(
                text,
                " {}={}",
                setting.name,
                setting.value.unwrap_or_default()
            )
            .unwrap();
        }

        text.push('\n');
        for partition in 0..i32::try_from(topic.partitions.len()).unwrap() {
            let place = TopicPartition::new(topic.name.clone(), partition);
            let (start, end, records) = read(cluster, place).await?;
            let described = match &*topic.name {
                "compacted" => newest_of_keys(end, records),
                "reminders" => due_at_release(cluster.env().clock.wall_ms(), records),
                _ => format!("{start}..{end} {}", digest(&records)),
            };
            writeln!(text, "  {partition}: {described}").unwrap();
        }
    }

    for group in groups {
        writeln!(text, "group {group}").unwrap();
        let mut committed = admin.group_offsets(group, None).await?;
        committed.sort_by(|one, other| one.topic_partition.cmp(&other.topic_partition));
        for offset in committed {
            let TopicPartition { topic, partition } = offset.topic_partition;
            let note = offset.metadata.unwrap_or_default();
            writeln!(text, "  {topic} {partition}: {} {note:?}", offset.offset).unwrap();
        }
    }
    Ok(text)
}

/// Reads a partition. Returns its first offset, its end offset and all records.
async fn read(
    cluster: &Cluster,
    place: TopicPartition,
) -> Result<(Offset, Offset, Vec<ConsumedRecord>), ClientError> {
    let options = ConsumerOptions {
        isolation: Isolation::ReadCommitted,
        ..Default::default()
    };
    let mut consumer = Consumer::new(cluster, options);
    consumer
        .assign([(place.clone(), OffsetSpec::Earliest)])
        .await?;
    let mut records = Vec::new();
    loop {
        records.extend(consumer.poll(Duration::from_millis(10)).await?);
        let state = consumer.state(&place).unwrap();
        if let (Some(start), Some(end), 0) = (
            state.log_start,
            state.high_watermark,
            state.lag().unwrap_or(1),
        ) {
            return Ok((start, end, records));
        }
    }
}

/// The number of records and a checksum of their contents.
fn digest(records: &[ConsumedRecord]) -> String {
    let mut bytes = Vec::new();
    for record in records {
        bytes.extend(record.offset.0.to_be_bytes());
        // The broker's own stamps differ between the two directories.
        if record.timestamp_type == TimestampType::CreateTime {
            bytes.extend(record.timestamp.0.to_be_bytes());
        }

        put(&mut bytes, record.key.as_deref());
        put(&mut bytes, record.value.as_deref());
        for header in &record.headers {
            put(&mut bytes, Some(header.name.as_bytes()));
            put(&mut bytes, header.value.as_deref());
        }
    }
    format!(
        "{} records {:08x}",
        records.len(),
        records::crc::crc32c(&bytes)
    )
}

/// The digest of the newest record of each key. Compaction promises to keep only these.
fn newest_of_keys(end: Offset, records: Vec<ConsumedRecord>) -> String {
    let mut newest = BTreeMap::new();
    for record in records {
        newest.insert(record.key.clone(), record);
    }
    let left: Vec<_> = newest
        .into_values()
        .filter(|record| record.value.is_some())
        .collect();
    format!("..{end} {}", digest(&left))
}

/// The digest of the reminders, without the one whose time may have come since the release.
fn due_at_release(now_ms: i64, mut records: Vec<ConsumedRecord>) -> String {
    if now_ms >= LAST_REMINDER_NOT_BEFORE_MS && records.len() == REMINDERS_DUE + 1 {
        records.pop();
    }
    digest(&records)
}

fn put(bytes: &mut Vec<u8>, part: Option<&[u8]>) {
    let len = part.map_or(-1, |part| i64::try_from(part.len()).unwrap());
    bytes.extend(len.to_be_bytes());
    bytes.extend(part.unwrap_or_default());
}
