//! Asks a node for the records with a key or an id, page by page.

use std::collections::BTreeMap;
use std::sync::Arc;

use client::{ConsumedRecord, RecordHeader};
use gateway::Stored;
use gateway::finding::{FindRequest, Page, SearchQuery, SearchRange, Term};
use records::TimestampType;

use crate::cli::remote::Remote;
use crate::verbs::ranges::Ranges;
use crate::verbs::recover::Node;

/// Each page has room for at least this many records per partition, because the caller's filter may reject most of them.
const PAGE_RECORDS_MIN: usize = 100;

/// With a key that so many other records have, a scan is faster.
const PAGED_RECORDS_MAX: usize = 20_000;

/// Looks `term` up in the topic's index, and returns the oldest records in `ranges` that `matches` accepts. Returns up to `max + 1`, so
/// that the caller can tell whether there are more.
///
/// `None` if the caller has to scan: the topic has no index, the broker is no Walser, the key is too frequent, or something
/// has failed. The scan then reports the failure.
pub(super) async fn search(
    remote: &Remote,
    ranges: &Ranges,
    term: Term,
    max: usize,
    matches: impl Fn(&ConsumedRecord) -> bool,
) -> Option<Vec<ConsumedRecord>> {
    let topic = &ranges.first_key_value()?.0.topic;
    let unread = ranges.iter().filter(|(_, range)| !range.is_empty());
    let mut stretches = Vec::from_iter(unread.map(|(topic_partition, range)| SearchRange {
        partition: topic_partition.partition,
        offsets: range.start.0..range.end.0,
        is_backward: false,
        is_uncommitted: false,
    }));

    let node = Node::reach(remote).await.ok()?;
    let wanted = max.saturating_add(1);
    let sought = SearchQuery::ever(term, wanted.max(PAGE_RECORDS_MIN));
    let mut found = Vec::new();
    let mut counts = BTreeMap::<i32, usize>::new();
    let mut left = PAGED_RECORDS_MAX
        .saturating_add(wanted.max(PAGE_RECORDS_MIN).saturating_mul(stretches.len()));

    while !stretches.is_empty() {
        let request = FindRequest { topic: topic.to_string(), sought: sought.clone(), stretches };
        let page = node.administer::<Option<Page>>(request).await.ok()??;
        left = left.checked_sub(page.messages.len())?;
        for record in page.messages.iter().map(|it| consumed(topic, it)).filter(&matches) {
            *counts.entry(record.partition).or_default() += 1;
            found.push(record);
        }

        found.sort_by_key(|record| record.timestamp);
        found.truncate(wanted);
        stretches = page.rest;
        stretches.retain(|it| counts.get(&it.partition).is_none_or(|count| *count < wanted));
    }
    Some(found)
}

/// Converts a message of an index look-up to the record that a consumer would get.
fn consumed(topic: &Arc<str>, stored: &Stored) -> ConsumedRecord {
    let entry = stored.entry();
    let record = entry.record();
    let shared = |part| entry.bytes.slice_ref(part);
    let headers = record.headers.map(|(name, value)| RecordHeader {
        name: String::from_utf8_lossy(name).into_owned(),
        value: value.map(shared),
    });
    ConsumedRecord {
        topic: topic.clone(),
        partition: stored.partition,
        offset: entry.offset,
        timestamp: entry.timestamp,
        // The node does not tell, and nothing here shows it.
        timestamp_type: TimestampType::CreateTime,
        key: record.key.map(shared),
        value: record.value.map(shared),
        headers: headers.collect(),
    }
}
