//! Finds the newest N records of several partitions.
//!
//! The last N offsets may hold fewer than N records, because of compaction, transaction markers and
//! `--grep`. So each partition is read backwards in windows that grow. Memory holds at most 2 N records.

use std::collections::VecDeque;

use bytes::Bytes;
use client::ConsumedRecord;
use regex::Regex;

use super::select;
use crate::failure::Failure;
use crate::verbs::decoded::Decoder;
use crate::verbs::ranges::{RangeReader, Ranges};

/// The newest `count` records that match, oldest first.
pub(super) async fn newest(
    mut reader: RangeReader,
    extents: &Ranges,
    count: u32,
    grep: Option<&Regex>,
    decoder: &mut Decoder,
) -> Result<Vec<ConsumedRecord>, Failure> {
    let wanted = count as usize;
    let mut newest = Vec::new();
    for (topic_partition, extent) in extents {
        let mut found = Vec::new();
        let mut end = extent.end;
        let mut width = i64::from(count);
        while found.len() < wanted && end > extent.start {
            let start = end.plus(-width.min(end - extent.start));
            reader.assign([(topic_partition.clone(), start..end)].into()).await?;
            let window = last_matches(&mut reader, wanted - found.len(), grep, decoder).await?;
            found.extend(window.into_iter().rev());
            end = start;
            width = width.saturating_mul(4);
        }
        newest = merge(newest, found).take(wanted).collect();
    }

    newest.reverse();
    Ok(newest)
}

/// Reads the reader's ranges to their end, and returns the last `count` records that match `grep`, oldest first.
async fn last_matches(
    reader: &mut RangeReader,
    count: usize,
    grep: Option<&Regex>,
    decoder: &mut Decoder,
) -> Result<VecDeque<ConsumedRecord>, Failure> {
    let mut last = VecDeque::new();
    while let Some(records) = reader.next().await? {
        for record in records {
            if grep.is_some()
                && !select::matches_decoded(grep, &record, &decoder.decode(&record).await?)
            {
                continue;
            }
            if last.len() == count {
                last.pop_front();
            }
            last.push_back(detached(record));
        }
    }
    Ok(last)
}

/// Copies the bytes of a record, which would otherwise keep a whole response in memory.
fn detached(mut record: ConsumedRecord) -> ConsumedRecord {
    let headers = record.headers.iter_mut().map(|header| &mut header.value);
    for bytes in headers.chain([&mut record.key, &mut record.value]).flatten() {
        *bytes = Bytes::copy_from_slice(bytes);
    }
    record
}

/// Merges two lists that begin with their newest record. Each keeps its order, whatever its timestamps say.
fn merge(
    one: Vec<ConsumedRecord>,
    other: Vec<ConsumedRecord>,
) -> impl Iterator<Item = ConsumedRecord> {
    let mut one = one.into_iter().peekable();
    let mut other = other.into_iter().peekable();
    std::iter::from_fn(move || {
        one.next_if(|it| other.peek().is_none_or(|other| it.timestamp > other.timestamp))
            .or_else(|| other.next())
    })
}
