//! Decodes the records of a fetched partition.
//!
//! Leaves out what a reader must not see: control batches, records before the position (a broker
//! returns whole batches) and, for readers of committed records, aborted transactions. A batch that
//! the response cuts off is left for the next fetch.

use std::borrow::Cow;
use std::collections::HashSet;

use bytes::Bytes;
use records::{Batch, ControlKind, Offset};
use wire::messages::fetch::AbortedTransaction;

use super::options::ConsumerOptions;
use super::partition::{ConsumedRecord, PartitionState};
use crate::error::ClientError;
use crate::metadata::TopicPartition;
use crate::offsets::Isolation;
use crate::producer::record::RecordHeader;

/// Appends the records in `bytes` and moves the position past them. After an error, the position is
/// at the damaged batch, and the records before it have been appended.
pub(super) fn take_batches(
    options: &ConsumerOptions,
    place: &TopicPartition,
    state: &mut PartitionState,
    bytes: &Bytes,
    aborted: &[AbortedTransaction],
    records: &mut Vec<ConsumedRecord>,
) -> Result<(), ClientError> {
    let mut filter = AbortFilter::new(options.isolation, aborted);
    let mut decoded = 0;
    for batch in records::batches(bytes).tolerating_partial_tail() {
        let damaged = |reason: String| ClientError::DamagedRecords {
            topic: place.topic.to_string(),
            partition: place.partition,
            offset: state.position.0,
            reason,
        };

        let batch = batch.map_err(|error| damaged(error.to_string()))?;
        if batch.header.last_offset() < state.position {
            continue;
        }
        if options.check_crcs {
            batch.check_crc().map_err(|error| damaged(error.to_string()))?;
        }

        let first = records.len();
        if filter.passes(&batch) {
            let taken = take_batch(options, place, state.position, bytes, &batch, records);
            decoded += taken.inspect_err(|_| records.truncate(first)).map_err(damaged)?;
        }

        state.position = batch.header.next_offset();
        state.leader_epoch = Some(batch.header.leader_epoch).filter(|epoch| epoch.0 >= 0);
        // Compressed batches can grow a thousandfold. The next fetch gets the rest.
        if decoded > options.batch_bytes_max {
            break;
        }
    }
    Ok(())
}

/// Appends the records of one batch from `position` on. Returns about how much memory the batch's records take.
fn take_batch(
    options: &ConsumerOptions,
    place: &TopicPartition,
    position: Offset,
    bytes: &Bytes,
    batch: &Batch<'_>,
    records: &mut Vec<ConsumedRecord>,
) -> Result<usize, String> {
    let section = batch.uncompressed_records(options.batch_bytes_max);
    // Keys and values share the memory of the response or of the decompressed batch.
    let section = match section.map_err(|error| error.to_string())? {
        Cow::Borrowed(section) => bytes.slice_ref(section),
        Cow::Owned(section) => Bytes::from(section),
    };
    let to_bytes = |slice: Option<&[u8]>| slice.map(|slice| section.slice_ref(slice));

    for record in batch.records(&section) {
        let record = record.map_err(|error| error.to_string())?;
        let offset = batch.header.base_offset.plus(i64::from(record.offset_delta));
        if offset < position {
            continue;
        }

        let headers = record.headers.map(|(name, value)| RecordHeader {
            name: String::from_utf8_lossy(name).into_owned(),
            value: to_bytes(value),
        });
        records.push(ConsumedRecord {
            topic: place.topic.clone(),
            partition: place.partition,
            offset,
            timestamp: record.timestamp(&batch.header),
            timestamp_type: batch.header.attributes.timestamp_type(),
            key: to_bytes(record.key),
            value: to_bytes(record.value),
            headers: headers.collect(),
        });
    }

    Ok(section.len()
        + batch.header.record_count.unsigned_abs() as usize * size_of::<ConsumedRecord>())
}

/// Tells which batches belong to aborted transactions.
///
/// The broker lists the aborted transactions that overlap the response, each with its producer and
/// first offset. A transaction ends at the producer's next abort marker.
pub struct AbortFilter<'a> {
    /// Sorted by descending first offset, so that the next transaction is the last element.
    ahead: Vec<&'a AbortedTransaction>,
    producers: HashSet<i64>,
}

impl<'a> AbortFilter<'a> {
    /// A filter for the batches of one response.
    #[must_use]
    pub fn new(isolation: Isolation, aborted: &'a [AbortedTransaction]) -> Self {
        let mut ahead: Vec<_> = match isolation {
            Isolation::ReadCommitted => aborted.iter().collect(),
            Isolation::ReadUncommitted => Vec::new(),
        };
        ahead.sort_by_key(|transaction| std::cmp::Reverse(transaction.first_offset));
        AbortFilter { ahead, producers: HashSet::new() }
    }

    /// Whether a reader sees the batch. Call it for every batch, in order.
    pub fn passes(&mut self, batch: &Batch<'_>) -> bool {
        let last = batch.header.last_offset().0;
        while let Some(begun) = self.ahead.pop_if(|begun| begun.first_offset <= last) {
            self.producers.insert(begun.producer_id);
        }

        let producer = batch.header.producer_id.map_or(-1, |id| id.0);
        if batch.header.attributes.is_control() {
            let marker = batch.records(batch.record_section()).next();
            let kind = marker.and_then(Result::ok).map(|r| ControlKind::parse_key(r.key));
            if matches!(kind, Some(Ok(ControlKind::Abort))) {
                self.producers.remove(&producer);
            }
            return false;
        }
        !(batch.header.attributes.is_transactional() && self.producers.contains(&producer))
    }
}
