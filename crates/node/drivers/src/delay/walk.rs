//! Finds the hidden records in a range of offsets. Waits for the disk.
//!
//! Records that no replica has intact are reported and skipped, so that they do not hold back all others.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use coordinators::delay::{Hidden, Timer, Unreadable, each_hidden, has_hidden};
use log::ReadError;
use records::{Batch, BatchHeader, Offset, Record, batches};
use replication::Partition;

use super::refusal::ScheduleError;
use replicas::entries::{Entry, Window};

/// Bytes read at a time.
const CHUNK_BYTES: usize = 1 << 20;

/// Visits the delayed records, except those of aborted transactions. The range must not pass the last stable
/// offset. Returns the bytes read.
pub(super) fn timers(
    partition: &Arc<Partition>,
    range: Range<Offset>,
    mut visit: impl FnMut(Timer, &Record<'_>, &BatchHeader),
) -> Result<usize, ScheduleError> {
    walk(partition, range.clone(), |batch| {
        if !is_aborted(partition, &batch.header)? {
            visit_hidden(partition, batch, |hidden| match hidden {
                Hidden::Waiting(timer, record) if range.contains(&timer.offset) => {
                    visit(timer, &record, &batch.header);
                }
                _ => {}
            });
        }
        Ok(())
    })
}

/// Visits the hidden records of the batches that the broker may have written itself.
pub(super) fn notes(
    partition: &Arc<Partition>,
    range: Range<Offset>,
    mut visit: impl FnMut(Hidden<'_>),
) -> Result<usize, ScheduleError> {
    walk(partition, range, |batch| {
        if batch.header.producer_id.is_none() {
            visit_hidden(partition, batch, &mut visit);
        }
        Ok(())
    })
}

/// The record at an offset, hidden or not. `None` if the log does not have it.
pub(super) fn entry(
    partition: &Arc<Partition>,
    offset: Offset,
) -> Result<Option<Entry>, ScheduleError> {
    let log = partition.log()?;
    if !(log.log_start()..log.log_end()).contains(&offset) {
        return Ok(None);
    }
    let found = log.read(offset, Offset::MAX, 0, true);
    let stored = found.inspect_err(|error| _ = partition.awaits_repair(error))?.load()?;
    Batch::parse(&stored)
        .and_then(|batch| batch.check_crc())
        .map_err(|_| ScheduleError::Gap(offset))?;
    Ok(unpack(&stored, offset))
}

/// Extracts the record at `offset` from a batch. `None` if the batch has no such record or cannot be read.
pub(super) fn unpack(batch: &Bytes, offset: Offset) -> Option<Entry> {
    let mut window = Window::at(offset);
    window.unpack(&Batch::parse(batch).ok()?, batch).ok()?;
    window.entries.into_iter().next().filter(|entry| entry.offset == offset)
}

/// Whether the batch belongs to an aborted transaction.
pub(super) fn is_aborted(
    partition: &Arc<Partition>,
    header: &BatchHeader,
) -> Result<bool, ScheduleError> {
    if !header.attributes.is_transactional() {
        return Ok(false);
    }
    let at = header.last_offset();
    let aborted = partition.log()?.aborted(at, at.next())?;
    let mut of_producer = aborted.iter().filter(|it| Some(it.producer_id) == header.producer_id);
    Ok(of_producer.any(|it| (it.first..=it.last).contains(&at)))
}

/// Visits the hidden records of a batch. If the batch is damaged, logs that instead of failing.
fn visit_hidden(partition: &Partition, batch: &Batch<'_>, visit: impl FnMut(Hidden<'_>)) {
    if let Err(error) = each_hidden(batch, visit) {
        report_damage(
            partition,
            batch.header.base_offset..batch.header.next_offset(),
            &error.to_string(),
        );
    }
}

fn report_damage(partition: &Partition, offsets: Range<Offset>, error: &str) {
    tracing::error!(
        topic = %partition.id().topic, partition = partition.id().index,
        first = %offsets.start, end = %offsets.end, error,
        "records are damaged: delayed ones among them are not delivered"
    );
}

/// Visits the batches with hidden records that overlap the range. Returns the bytes read.
fn walk(
    partition: &Arc<Partition>,
    range: Range<Offset>,
    visit: impl FnMut(&Batch<'_>) -> Result<(), ScheduleError>,
) -> Result<usize, ScheduleError> {
    let mut bytes_left = usize::MAX;
    walk_within(partition, range, &mut bytes_left, visit).map(|()| usize::MAX - bytes_left)
}

/// Like [`walk`], but subtracts the bytes read from `bytes_left`, and stops when that reaches zero.
pub(super) fn walk_within(
    partition: &Arc<Partition>,
    range: Range<Offset>,
    bytes_left: &mut usize,
    mut visit: impl FnMut(&Batch<'_>) -> Result<(), ScheduleError>,
) -> Result<(), ScheduleError> {
    let mut at = range.start;
    while at < range.end && *bytes_left > 0 {
        let log = partition.log()?;
        let found = match log.read(at, range.end, CHUNK_BYTES, true) {
            // The range ends inside this batch.
            Ok(slice) if slice.is_empty() => log.read(at, Offset::MAX, 0, true),
            other => other,
        };
        let slice = match found {
            // Fail for now. A later attempt finds the records repaired.
            Err(error) if partition.awaits_repair(&error) => {
                return Err(error.into());
            }
            Err(ReadError::Quarantined { damage, .. }) if partition.is_lost(&damage) => {
                report_damage(partition, damage.first..damage.end, &damage.what);
                at = damage.end;
                continue;
            }
            other => other?,
        };
        if slice.next <= at {
            return Err(ScheduleError::Gap(at));
        }

        for batch in batches(&slice.load()?) {
            let batch = batch.map_err(Unreadable::from)?;
            if has_hidden(&batch.header) {
                visit(&batch)?;
            }
        }

        at = slice.next;
        *bytes_left = bytes_left.saturating_sub(slice.len());
    }
    Ok(())
}
