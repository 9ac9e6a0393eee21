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

/// Decodes the fetched batches in `bytes`, appends their visible records to `records`, and moves
/// the position past them. After an error, the position is at the damaged batch, and the records
/// before it have been appended.
pub(super) fn decode_batches(
    options: &ConsumerOptions,
    topic_partition: &TopicPartition,
    state: &mut PartitionState,
    bytes: &Bytes,
    aborted: &[AbortedTransaction],
    records: &mut Vec<ConsumedRecord>,
) -> Result<(), ClientError> {
    let mut filter = AbortFilter::new(options.isolation, aborted);
    let mut decoded_bytes = 0;
    for batch in records::batches(bytes).tolerating_partial_tail() {
        let damage_error = |reason: String| ClientError::DamagedRecords {
            topic: topic_partition.topic.to_string(),
            partition: topic_partition.partition,
            offset: state.position.0,
            reason,
        };

        let batch = batch.map_err(|error| damage_error(error.to_string()))?;
        if batch.header.last_offset() < state.position {
            continue;
        }
        if options.check_crcs {
            batch
                .check_crc()
                .map_err(|error| damage_error(error.to_string()))?;
        }

        let len_before = records.len();
        if filter.is_visible(&batch) {
            let result = decode_batch(
                options,
                topic_partition,
                state.position,
                bytes,
                &batch,
                records,
            );
            // Drop the records that a damaged batch has added.
            decoded_bytes += result
                .inspect_err(|_| records.truncate(len_before))
                .map_err(damage_error)?;
        }

        state.position = batch.header.next_offset();
        state.leader_epoch = Some(batch.header.leader_epoch).filter(|epoch| epoch.0 >= 0);
        // Compressed batches can grow a thousandfold. The next fetch gets the rest.
        if decoded_bytes > options.batch_bytes_max {
            break;
        }
    }
    Ok(())
}

/// Decodes one batch out of the fetched `bytes`, and appends its records from `position` on.
/// Returns about how much memory the batch's records take.
fn decode_batch(
    options: &ConsumerOptions,
    topic_partition: &TopicPartition,
    position: Offset,
    bytes: &Bytes,
    batch: &Batch<'_>,
    records: &mut Vec<ConsumedRecord>,
) -> Result<usize, String> {
    let record_bytes = batch.uncompressed_records(options.batch_bytes_max);
    // Keys and values share the memory of the response or of the decompressed batch.
    let record_bytes = match record_bytes.map_err(|error| error.to_string())? {
        Cow::Borrowed(record_bytes) => bytes.slice_ref(record_bytes),
        Cow::Owned(record_bytes) => Bytes::from(record_bytes),
    };
    let to_bytes = |slice: Option<&[u8]>| slice.map(|slice| record_bytes.slice_ref(slice));

    for record in batch.records(&record_bytes) {
        let record = record.map_err(|error| error.to_string())?;
        let offset = batch
            .header
            .base_offset
            .plus(i64::from(record.offset_delta));
        if offset < position {
            continue;
        }

        let headers = record.headers.map(|(name, value)| RecordHeader {
            name: String::from_utf8_lossy(name).into_owned(),
            value: to_bytes(value),
        });
        records.push(ConsumedRecord {
            topic: topic_partition.topic.clone(),
            partition: topic_partition.partition,
            offset,
            timestamp: record.timestamp(&batch.header),
            timestamp_type: batch.header.attributes.timestamp_type(),
            key: to_bytes(record.key),
            value: to_bytes(record.value),
            headers: headers.collect(),
        });
    }

    Ok(record_bytes.len()
        + batch.header.record_count.unsigned_abs() as usize * size_of::<ConsumedRecord>())
}

/// Tells which batches belong to aborted transactions.
///
/// The broker lists the aborted transactions that overlap the response, each with its producer and
/// first offset. A transaction ends at the producer's next abort marker.
pub struct AbortFilter<'a> {
    /// Sorted by descending first offset, so that the next transaction is the last element.
    upcoming: Vec<&'a AbortedTransaction>,
    aborted_producers: HashSet<i64>,
}

impl<'a> AbortFilter<'a> {
    /// Creates a filter that hides the `aborted` transactions of one Fetch response. With
    /// `ReadUncommitted`, it hides none.
    #[must_use]
    pub fn new(isolation: Isolation, aborted: &'a [AbortedTransaction]) -> Self {
        let mut upcoming: Vec<_> = match isolation {
            Isolation::ReadCommitted => aborted.iter().collect(),
            Isolation::ReadUncommitted => Vec::new(),
        };
        upcoming.sort_by_key(|transaction| std::cmp::Reverse(transaction.first_offset));
        AbortFilter {
            upcoming,
            aborted_producers: HashSet::new(),
        }
    }

    /// Whether a consumer sees the batch: false for control batches and batches of aborted
    /// transactions. Call it for every batch, in order, because it tracks where those transactions
    /// begin and end.
    pub fn is_visible(&mut self, batch: &Batch<'_>) -> bool {
        let last_offset = batch.header.last_offset().0;
        while let Some(transaction) = self
            .upcoming
            .pop_if(|transaction| transaction.first_offset <= last_offset)
        {
            self.aborted_producers.insert(transaction.producer_id);
        }

        let producer = batch.header.producer_id.map_or(-1, |id| id.0);
        if batch.header.attributes.is_control() {
            let marker = batch.records(batch.record_section()).next();
            let kind = marker
                .and_then(Result::ok)
                .map(|record| ControlKind::parse_key(record.key));
            if matches!(kind, Some(Ok(ControlKind::Abort))) {
                self.aborted_producers.remove(&producer);
            }
            return false;
        }
        !(batch.header.attributes.is_transactional() && self.aborted_producers.contains(&producer))
    }
}
