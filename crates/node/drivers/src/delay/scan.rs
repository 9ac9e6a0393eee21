//! Finds the hidden records in a range of offsets. Waits for the disk.
//!
//! Records that no replica has intact are reported and skipped, so that they do not hold back all
//! others.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use coordinators::delay::{
    BatchRewriteError, DelayTimer, HiddenRecord, for_each_hidden_record, has_hidden_records,
};
use log::ReadError;
use records::{Batch, BatchHeader, Offset, Record, batches};
use replication::Partition;

use super::error::ScheduleError;
use replicas::entries::{Entry, RecordWindow};

/// Bytes read at a time.
const CHUNK_BYTES: usize = 1 << 20;

/// Visits the delayed records in a range of the log, each with its timer and its batch header.
/// Skips those of aborted transactions, so the range must not pass the last stable offset. Returns
/// the bytes read.
pub(super) fn for_each_delayed_record(
    partition: &Arc<Partition>,
    range: Range<Offset>,
    mut visit: impl FnMut(DelayTimer, &Record<'_>, &BatchHeader),
) -> Result<usize, ScheduleError> {
    for_each_hidden_batch(partition, range.clone(), |batch| {
        if !is_aborted(partition, &batch.header)? {
            visit_hidden(partition, batch, |hidden| match hidden {
                HiddenRecord::Waiting(timer, record) if range.contains(&timer.offset) => {
                    visit(timer, &record, &batch.header);
                }
                _ => {}
            });
        }
        Ok(())
    })
}

/// Visits the hidden records that the broker may have written itself for delayed delivery, such as
/// checkpoints and snapshots. Those are in batches without a producer id. Returns the bytes read.
pub(super) fn for_each_broker_record(
    partition: &Arc<Partition>,
    range: Range<Offset>,
    mut visit: impl FnMut(HiddenRecord<'_>),
) -> Result<usize, ScheduleError> {
    for_each_hidden_batch(partition, range, |batch| {
        if batch.header.producer_id.is_none() {
            visit_hidden(partition, batch, &mut visit);
        }
        Ok(())
    })
}

/// Reads the record at an offset, even if it is hidden from consumers. `None` if the log does not
/// have it.
pub(super) fn read_entry(
    partition: &Arc<Partition>,
    offset: Offset,
) -> Result<Option<Entry>, ScheduleError> {
    let log = partition.log()?;
    if !(log.log_start()..log.log_end()).contains(&offset) {
        return Ok(None);
    }
    // Reads exactly one batch.
    let slice = log.read(offset, Offset::MAX, 0);
    // Report any damage, which starts its repair.
    let batch_bytes = slice
        .inspect_err(|error| _ = partition.report_read_error(error))?
        .load()?;
    Batch::parse(&batch_bytes)
        .and_then(|batch| batch.check_crc())
        .map_err(|_| ScheduleError::UnreadableOffset(offset))?;
    Ok(extract_entry(&batch_bytes, offset))
}

/// Extracts the record at `offset` from a batch. `None` if the batch has no such record or cannot
/// be read.
pub(super) fn extract_entry(batch: &Bytes, offset: Offset) -> Option<Entry> {
    let mut window = RecordWindow::empty_at(offset);
    window.add_batch(&Batch::parse(batch).ok()?, batch).ok()?;
    window
        .entries
        .into_iter()
        .next()
        .filter(|entry| entry.offset == offset)
}

/// Whether the batch belongs to an aborted transaction.
pub(super) fn is_aborted(
    partition: &Arc<Partition>,
    header: &BatchHeader,
) -> Result<bool, ScheduleError> {
    if !header.attributes.is_transactional() {
        return Ok(false);
    }
    let last_offset = header.last_offset();
    let aborted = partition
        .log()?
        .aborted_transactions(last_offset, last_offset.next())?;
    let mut of_producer = aborted
        .iter()
        .filter(|transaction| Some(transaction.producer_id) == header.producer_id);
    Ok(of_producer.any(|transaction| {
        (transaction.first_offset..=transaction.marker_offset).contains(&last_offset)
    }))
}

/// Visits the hidden records of a batch. If the batch is damaged, logs that instead of failing.
fn visit_hidden(partition: &Partition, batch: &Batch<'_>, visit: impl FnMut(HiddenRecord<'_>)) {
    if let Err(error) = for_each_hidden_record(batch, visit) {
        log_damage(
            partition,
            batch.header.base_offset..batch.header.next_offset(),
            &error.to_string(),
        );
    }
}

fn log_damage(partition: &Partition, offsets: Range<Offset>, error: &str) {
    tracing::error!(
        topic = %partition.id().topic, partition = partition.id().index,
        first = %offsets.start, end = %offsets.end, error,
        "records are damaged: delayed ones among them are not delivered"
    );
}

/// Visits the batches that overlap the range and have records hidden from consumers. Returns the
/// bytes read.
fn for_each_hidden_batch(
    partition: &Arc<Partition>,
    range: Range<Offset>,
    visit: impl FnMut(&Batch<'_>) -> Result<(), ScheduleError>,
) -> Result<usize, ScheduleError> {
    let mut bytes_left = usize::MAX;
    for_each_hidden_batch_limited(partition, range, &mut bytes_left, visit)
        .map(|()| usize::MAX - bytes_left)
}

/// Visits the batches that overlap the range and have records hidden from consumers, such as
/// delayed ones. Subtracts the bytes read from `bytes_left`, and stops when that reaches zero.
///
/// Fails at damage that may still be repaired. Logs and skips records that no replica has intact.
pub(super) fn for_each_hidden_batch_limited(
    partition: &Arc<Partition>,
    range: Range<Offset>,
    bytes_left: &mut usize,
    mut visit: impl FnMut(&Batch<'_>) -> Result<(), ScheduleError>,
) -> Result<(), ScheduleError> {
    let mut offset = range.start;
    while offset < range.end && *bytes_left > 0 {
        let log = partition.log()?;
        let read_result = match log.read(offset, range.end, CHUNK_BYTES) {
            // The range ends inside this batch, so it is read alone.
            Ok(slice) if slice.is_empty() => log.read(offset, Offset::MAX, 0),
            other => other,
        };
        let slice = match read_result {
            // The damage may still be repaired from another replica. Fail for now, so that a later
            // attempt reads the records.
            Err(error) if partition.report_read_error(&error) => {
                return Err(error.into());
            }
            Err(ReadError::Quarantined { damage, .. }) if partition.is_lost(&damage) => {
                log_damage(
                    partition,
                    damage.start_offset..damage.end_offset,
                    &damage.what,
                );
                offset = damage.end_offset;
                continue;
            }
            other => other?,
        };
        if slice.next_offset <= offset {
            return Err(ScheduleError::UnreadableOffset(offset));
        }

        for batch in batches(&slice.load()?) {
            let batch = batch.map_err(BatchRewriteError::from)?;
            if has_hidden_records(&batch.header) {
                visit(&batch)?;
            }
        }

        offset = slice.next_offset;
        *bytes_left = bytes_left.saturating_sub(slice.len());
    }
    Ok(())
}
