//! Finds the newest N records of several partitions.
//!
//! The last N offsets may hold fewer than N records, because of compaction, transaction markers and
//! `--grep`. So each partition is read backwards in windows that grow. Memory holds at most 2 N
//! records.

use std::collections::VecDeque;

use bytes::Bytes;
use client::ConsumedRecord;
use regex::Regex;

use super::select;
use crate::failure::Failure;
use crate::verbs::decoded::Decoder;
use crate::verbs::ranges::{OffsetRanges, RangeReader};

/// Returns the newest `count` records in `offset_ranges` that match `grep`, over all partitions
/// together, oldest first.
///
/// The last `count` offsets may hold fewer records, because of compaction, transaction markers and
/// `grep`. So each partition is read backwards, in windows that grow.
pub(super) async fn read_newest(
    mut reader: RangeReader,
    offset_ranges: &OffsetRanges,
    count: u32,
    grep: Option<&Regex>,
    decoder: &mut Decoder,
) -> Result<Vec<ConsumedRecord>, Failure> {
    let limit = count as usize;
    let mut newest = Vec::new();
    for (topic_partition, range) in offset_ranges {
        let mut partition_records = Vec::new();
        let mut end = range.end;
        let mut window_size = i64::from(count);
        while partition_records.len() < limit && end > range.start {
            let start = end.plus(-window_size.min(end - range.start));
            reader
                .assign([(topic_partition.clone(), start..end)].into())
                .await?;
            let window =
                last_matches(&mut reader, limit - partition_records.len(), grep, decoder).await?;
            partition_records.extend(window.into_iter().rev());
            end = start;
            window_size = window_size.saturating_mul(4);
        }
        newest = merge_newest_first(newest, partition_records)
            .take(limit)
            .collect();
    }

    newest.reverse();
    Ok(newest)
}

/// Reads the reader's ranges to their end, and returns the last `count` records that match `grep`,
/// oldest first.
async fn last_matches(
    reader: &mut RangeReader,
    count: usize,
    grep: Option<&Regex>,
    decoder: &mut Decoder,
) -> Result<VecDeque<ConsumedRecord>, Failure> {
    let mut last = VecDeque::new();
    while let Some(records) = reader.next_records().await? {
        for record in records {
            if grep.is_some()
                && !select::matches_decoded(grep, &record, &decoder.decode(&record).await?)
            {
                continue;
            }
            if last.len() == count {
                last.pop_front();
            }
            last.push_back(detach_from_response(record));
        }
    }
    Ok(last)
}

/// Copies the bytes of a record, which would otherwise keep a whole fetch response in memory.
fn detach_from_response(mut record: ConsumedRecord) -> ConsumedRecord {
    let headers = record.headers.iter_mut().map(|header| &mut header.value);
    for bytes in headers
        .chain([&mut record.key, &mut record.value])
        .flatten()
    {
        *bytes = Bytes::copy_from_slice(bytes);
    }
    record
}

/// Merges two lists that each begin with their newest record, by timestamp. Each keeps its own
/// order, whatever its timestamps say.
fn merge_newest_first(
    left: Vec<ConsumedRecord>,
    right: Vec<ConsumedRecord>,
) -> impl Iterator<Item = ConsumedRecord> {
    let mut left = left.into_iter().peekable();
    let mut right = right.into_iter().peekable();
    std::iter::from_fn(move || {
        left.next_if(|record| {
            right
                .peek()
                .is_none_or(|other| record.timestamp > other.timestamp)
        })
        .or_else(|| right.next())
    })
}
