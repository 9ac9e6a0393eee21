//! Chooses what to read: topics by name or pattern, their partitions, and records by content.

use std::borrow::Cow;
use std::sync::Arc;

use client::{ClientError, Cluster, ConsumedRecord, RecordHeader, Topic, TopicPartition};
use regex::Regex;

use crate::cli::ConsumeArgs;
use crate::failure::Failure;
use crate::verbs::decoded::parts::Decoded;
use crate::verbs::topics::{names, topic_partitions};

/// The topics that the command line names, each once. Every name and pattern must find one.
pub(super) async fn topics(
    cluster: &Cluster,
    args: &ConsumeArgs,
) -> Result<Vec<Arc<Topic>>, Failure> {
    let mut found = Vec::new();
    if args.regex {
        for pattern in &args.topics {
            found.extend(matching(cluster, pattern, pattern).await?);
        }
    } else {
        for name in names(&args.topics) {
            if name.contains(['*', '?']) {
                let pattern = regex::escape(name).replace(r"\*", ".*").replace(r"\?", ".");
                found.extend(matching(cluster, name, &pattern).await?);
            } else {
                found.push(crate::verbs::topics::existing(cluster, name).await?);
            }
        }
    }

    if found.is_empty() {
        return Err(Failure::usage("the name of the topic is empty"));
    }

    found.sort_by(|a, b| a.name.cmp(&b.name));
    found.dedup_by(|a, b| a.name == b.name);
    Ok(found)
}

/// The topics whose whole name matches the regular expression `pattern`, without internal ones. Fails if there is none. `given` is the
/// user's text, for error messages.
async fn matching(
    cluster: &Cluster,
    given: &str,
    pattern: &str,
) -> Result<Vec<Arc<Topic>>, Failure> {
    let whole = Regex::new(&format!("^(?:{pattern})$")).map_err(|error| {
        Failure::usage(format!("'{given}' is not a regular expression: {error}"))
    })?;
    let mut topics = cluster.topics().await?;
    topics.retain(|topic| !topic.is_internal && whole.is_match(&topic.name));

    if topics.is_empty() {
        return Err(Failure::not_found(format!(
            "no topic matches '{given}'; 'walser topic list' lists the existing ones"
        )));
    }
    Ok(topics)
}

/// All partitions of the topics, or the one with this number of each.
pub(in crate::verbs) fn partitions(
    topics: &[Arc<Topic>],
    only: Option<i32>,
) -> Result<Vec<TopicPartition>, Failure> {
    if let Some(partition) = only
        && let Some(topic) = topics.iter().find(|topic| topic.partition(partition).is_none())
    {
        let count = topic.partitions.len();
        let topic = topic.name.to_string();
        return Err(ClientError::UnknownPartition { topic, partition, count }.into());
    }
    let all = topics.iter().flat_map(|topic| topic_partitions(topic));
    Ok(all
        .filter(|topic_partition| only.is_none_or(|only| only == topic_partition.partition))
        .collect())
}

/// Whether a record passes `--grep`. Text within binary data matches too, and so does text in JSON's escapes.
pub(in crate::verbs) fn matches(grep: Option<&Regex>, record: &ConsumedRecord) -> bool {
    let Some(grep) = grep else { return true };
    let is_in = |bytes: &[u8]| match std::str::from_utf8(bytes) {
        Ok(text) => grep.is_match(text),
        Err(_) => grep.is_match(&String::from_utf8_lossy(bytes)),
    };
    let occurs_in =
        |bytes: &[u8]| is_in(bytes) || forms::json::unescaped(bytes).is_some_and(|it| is_in(&it));
    record.key.iter().chain(&record.value).any(|bytes| occurs_in(bytes))
        || record.headers.iter().any(|RecordHeader { name, value }| {
            occurs_in(&[name.as_bytes(), b"=", value.as_deref().unwrap_or_default()].concat())
        })
}

/// Whether `grep` matches the record's bytes, or the JSON that its schemas give.
pub(super) fn matches_decoded(
    grep: Option<&Regex>,
    record: &ConsumedRecord,
    decoded: &Decoded,
) -> bool {
    matches(grep, record)
        || matches!(decoded.readable(record), Cow::Owned(readable) if matches(grep, &readable))
}
