//! Asks a node for the records with a key or an id, page by page.

use std::collections::BTreeMap;
use std::sync::Arc;

use client::{ConsumedRecord, RecordHeader};
use gateway::StoredRecord;
use gateway::finding::{FindRequest, SearchPage, SearchQuery, SearchRange, SearchTerm};
use records::TimestampType;

use crate::cli::connection::ConnectionArgs;
use crate::verbs::ranges::OffsetRanges;
use crate::verbs::recover::NodeClient;

/// Each page may have at least this many records per partition, because the caller's filter may
/// reject most of them.
const PAGE_RECORDS_MIN: usize = 100;

/// With a key that so many other records have, a scan is faster.
const PAGED_RECORDS_MAX: usize = 20_000;

/// Looks `term`, a key or a message id, up in the topic's key index. Returns the oldest records in
/// `ranges` that `is_match` accepts: up to `max + 1`, so that the caller can tell whether there are
/// more.
///
/// Returns `None` if the caller has to scan: the topic has no index, the broker is not Walser, the
/// key is too frequent, or something has failed. The scan then reports the failure.
pub(super) async fn search_index(
    connection: &ConnectionArgs,
    ranges: &OffsetRanges,
    term: SearchTerm,
    max: usize,
    is_match: impl Fn(&ConsumedRecord) -> bool,
) -> Option<Vec<ConsumedRecord>> {
    let topic = &ranges.first_key_value()?.0.topic;
    let non_empty = ranges.iter().filter(|(_, range)| !range.is_empty());
    let mut remaining_ranges =
        Vec::from_iter(non_empty.map(|(topic_partition, range)| SearchRange {
            partition: topic_partition.partition,
            offsets: range.start.0..range.end.0,
            is_backward: false,
            is_uncommitted: false,
        }));

    let node = NodeClient::connect(connection).await.ok()?;
    let limit = max.saturating_add(1);
    let query = SearchQuery::for_all_time(term, limit.max(PAGE_RECORDS_MIN));
    let mut hits = Vec::new();
    let mut hits_per_partition = BTreeMap::<i32, usize>::new();
    let mut record_budget = PAGED_RECORDS_MAX.saturating_add(
        limit
            .max(PAGE_RECORDS_MIN)
            .saturating_mul(remaining_ranges.len()),
    );

    while !remaining_ranges.is_empty() {
        let request = FindRequest {
            topic: topic.to_string(),
            sought: query.clone(),
            stretches: remaining_ranges,
        };
        let page = node
            .call_admin::<Option<SearchPage>>(request)
            .await
            .ok()??;
        record_budget = record_budget.checked_sub(page.messages.len())?;
        for record in page
            .messages
            .iter()
            .map(|stored| to_consumed_record(topic, stored))
            .filter(&is_match)
        {
            *hits_per_partition.entry(record.partition).or_default() += 1;
            hits.push(record);
        }

        hits.sort_by_key(|record| record.timestamp);
        hits.truncate(limit);
        remaining_ranges = page.rest;
        // A partition's later records cannot be among the oldest once it has given enough.
        remaining_ranges.retain(|range| {
            hits_per_partition
                .get(&range.partition)
                .is_none_or(|count| *count < limit)
        });
    }
    Some(hits)
}

/// Converts a message of an index look-up to the record that a consumer would get.
fn to_consumed_record(topic: &Arc<str>, stored: &StoredRecord) -> ConsumedRecord {
    let entry = stored.entry();
    let record = entry.record();
    let share_bytes = |part| entry.bytes.slice_ref(part);
    let headers = record.headers.map(|(name, value)| RecordHeader {
        name: String::from_utf8_lossy(name).into_owned(),
        value: value.map(share_bytes),
    });
    ConsumedRecord {
        topic: topic.clone(),
        partition: stored.partition,
        offset: entry.offset,
        timestamp: entry.timestamp,
        // The node does not report the timestamp type, and no output shows it.
        timestamp_type: TimestampType::CreateTime,
        key: record.key.map(share_bytes),
        value: record.value.map(share_bytes),
        headers: headers.collect(),
    }
}
