//! Chooses what to read: topics by name or pattern, their partitions, and records by content.

use std::borrow::Cow;
use std::sync::Arc;

use client::{ClientError, Cluster, ConsumedRecord, RecordHeader, Topic, TopicPartition};
use regex::Regex;

use crate::cli::ConsumeArgs;
use crate::failure::Failure;
use crate::verbs::decoded::parts::DecodedRecord;
use crate::verbs::topics::{split_names, topic_partitions};

/// Resolves the topic names, wildcard patterns or regular expressions on the command line. Returns
/// each topic once, sorted by name. Fails if a name or a pattern finds no topic.
pub(super) async fn resolve_topics(
    cluster: &Cluster,
    args: &ConsumeArgs,
) -> Result<Vec<Arc<Topic>>, Failure> {
    let mut selected = Vec::new();
    if args.regex {
        for pattern in &args.topics {
            selected.extend(topics_matching(cluster, pattern, pattern).await?);
        }
    } else {
        for name in split_names(&args.topics) {
            if name.contains(['*', '?']) {
                let pattern = regex::escape(name).replace(r"\*", ".*").replace(r"\?", ".");
                selected.extend(topics_matching(cluster, name, &pattern).await?);
            } else {
                selected.push(crate::verbs::topics::require_topic(cluster, name).await?);
            }
        }
    }

    if selected.is_empty() {
        return Err(Failure::usage("the name of the topic is empty"));
    }

    selected.sort_by(|a, b| a.name.cmp(&b.name));
    selected.dedup_by(|a, b| a.name == b.name);
    Ok(selected)
}

/// Returns the topics whose whole name matches the regular expression `pattern`, without internal
/// ones. Fails if there is none. `user_text` is what the user has typed, for error messages.
async fn topics_matching(
    cluster: &Cluster,
    user_text: &str,
    pattern: &str,
) -> Result<Vec<Arc<Topic>>, Failure> {
    let anchored = Regex::new(&format!("^(?:{pattern})$")).map_err(|error| {
        Failure::usage(format!(
            "'{user_text}' is not a regular expression: {error}"
        ))
    })?;
    let mut topics = cluster.topics().await?;
    topics.retain(|topic| !topic.is_internal && anchored.is_match(&topic.name));

    if topics.is_empty() {
        return Err(Failure::not_found(format!(
            "no topic matches '{user_text}'; 'walser topic list' lists the existing ones"
        )));
    }
    Ok(topics)
}

/// Returns all partitions of `topics`, or only the partition `partition_index` of each. Fails if a
/// topic lacks that partition.
pub(in crate::verbs) fn select_partitions(
    topics: &[Arc<Topic>],
    partition_index: Option<i32>,
) -> Result<Vec<TopicPartition>, Failure> {
    if let Some(partition) = partition_index
        && let Some(topic) = topics
            .iter()
            .find(|topic| topic.partition(partition).is_none())
    {
        let count = topic.partitions.len();
        let topic = topic.name.to_string();
        return Err(ClientError::UnknownPartition {
            topic,
            partition,
            count,
        }
        .into());
    }
    let all_partitions = topics.iter().flat_map(|topic| topic_partitions(topic));
    Ok(all_partitions
        .filter(|topic_partition| {
            partition_index.is_none_or(|index| index == topic_partition.partition)
        })
        .collect())
}

/// Whether the key, the value or a header of a record matches `--grep`. Text within binary data
/// matches too, and so does text in JSON's escapes.
pub(in crate::verbs) fn matches_grep(grep: Option<&Regex>, record: &ConsumedRecord) -> bool {
    let Some(grep) = grep else { return true };
    let matches_bytes = |bytes: &[u8]| match std::str::from_utf8(bytes) {
        Ok(text) => grep.is_match(text),
        Err(_) => grep.is_match(&String::from_utf8_lossy(bytes)),
    };
    let matches_field = |bytes: &[u8]| {
        matches_bytes(bytes)
            || forms::json::unescape(bytes).is_some_and(|unescaped| matches_bytes(&unescaped))
    };
    record
        .key
        .iter()
        .chain(&record.value)
        .any(|bytes| matches_field(bytes))
        || record.headers.iter().any(|RecordHeader { name, value }| {
            matches_field(&[name.as_bytes(), b"=", value.as_deref().unwrap_or_default()].concat())
        })
}

/// Whether `grep` matches the record's raw bytes, or its key and value as decoded with their
/// schemas.
pub(super) fn matches_decoded(
    grep: Option<&Regex>,
    record: &ConsumedRecord,
    decoded: &DecodedRecord,
) -> bool {
    // An owned copy exists only if something was decoded, so the raw bytes are not searched twice.
    matches_grep(grep, record)
        || matches!(decoded.apply_to(record), Cow::Owned(decoded_record) if matches_grep(grep, &decoded_record))
}
