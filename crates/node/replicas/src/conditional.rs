//! Appends that depend on the records that have arrived since an offset.
//!
//! The check reads the log without its lock. The append then names the end that the check has
//! seen, and fails if that has moved. So the two are one step, and other producers never wait.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use log::{AppendError, AppendOptions, AppendOrigin, DiskWait, Log};
use records::{Batch, BatchBuilder, Codec, Offset, Record, batches};
use replication::{AppendedBatches, Partition, PartitionAppendError};

use crate::entries::{Entry, RecordWindow};
use crate::error::PartitionReadError;
use crate::read::load_region;
use crate::replicas::Replicas;

/// How much of the log one read takes.
const SCAN_READ_BYTES: usize = 64 << 10;
/// How often the end may move between the check and the append.
const ATTEMPTS_MAX: usize = 1_000;

/// Why a conditional append has not happened.
#[derive(Debug, thiserror::Error)]
pub enum ConditionalAppendError {
    /// The last record that conflicts. It may not be acknowledged yet.
    #[error("the record at offset {} conflicts", .0.offset)]
    Conflict(Entry),
    /// The log could not be checked.
    #[error(transparent)]
    Unreadable(PartitionReadError),
    /// The partition takes no records, or not these.
    #[error(transparent)]
    Rejected(PartitionAppendError),
}

impl Replicas {
    /// Appends `batch` unless `conflicts` is true for a record at or after `from`; the error then
    /// has the last such record. The check and the append are atomic. Does not wait for the sync.
    pub async fn append_unless_conflict(
        &self,
        partition: Arc<Partition>,
        batch: Bytes,
        from: Offset,
        conflicts: impl Fn(&Entry) -> bool + Send + 'static,
    ) -> Result<AppendedBatches, ConditionalAppendError> {
        let append_task = self.cold_reads.run(move || {
            check_and_append(&partition, from, |log, offsets| {
                let mut last_conflict = None;
                for_each_record(log, offsets, |entry| {
                    if conflicts(&entry) {
                        last_conflict = Some(entry);
                    }
                })?;
                last_conflict.map_or_else(
                    || Ok(batch.clone()),
                    |entry| Err(ConditionalAppendError::Conflict(entry)),
                )
            })
        });
        // The task fails only if its thread does, as at a shutdown. `NotLeader` makes the client
        // retry.
        append_task
            .await
            .unwrap_or(Err(ConditionalAppendError::Rejected(
                PartitionAppendError::NotLeader,
            )))
    }

    /// Appends those records of an uncompressed `batch` that the log does not have yet. A record is
    /// a duplicate if one at or after `from` has the same `identity`. Returns the offset that has
    /// to be acknowledged for all of them to be stored.
    pub async fn append_missing(
        &self,
        partition: Arc<Partition>,
        batch: Bytes,
        from: Offset,
        identity: fn(&Record<'_>) -> Vec<u8>,
    ) -> Result<Offset, ConditionalAppendError> {
        let append_task = self.cold_reads.run(move || {
            let batch = Batch::parse(&batch).map_err(unreadable_error)?;
            let records = batch
                .records(batch.record_section())
                .collect::<Result<Vec<_>, _>>();
            let records = records.map_err(unreadable_error)?;
            let mut missing_identities = BTreeSet::from_iter(records.iter().map(identity));

            check_and_append(&partition, from, |log, offsets| {
                let mut last_duplicate = None;
                for_each_record(log, offsets, |entry| {
                    if missing_identities.remove(&identity(&entry.record())) {
                        last_duplicate = Some(entry);
                    }
                })?;
                // The log has all records. `Conflict` only ends the attempt, and becomes a success
                // below.
                if let Some(entry) = last_duplicate.filter(|_| missing_identities.is_empty()) {
                    return Err(ConditionalAppendError::Conflict(entry));
                }

                let missing_records = records
                    .iter()
                    .filter(|record| missing_identities.contains(&identity(record)));
                rebuild_batch(&batch, missing_records)
            })
        });
        match append_task
            .await
            .unwrap_or(Err(ConditionalAppendError::Rejected(
                PartitionAppendError::NotLeader,
            ))) {
            Ok(appended) => Ok(appended.end_offset),
            Err(ConditionalAppendError::Conflict(last_duplicate)) => {
                Ok(last_duplicate.offset.next())
            }
            Err(error) => Err(error),
        }
    }

    /// Returns an uncompressed `batch` without the records whose `identity` the log has at
    /// `offsets`. `None` if it has them all.
    pub(crate) async fn remove_duplicates(
        &self,
        partition: Arc<Partition>,
        batch: Bytes,
        offsets: Range<Offset>,
        identity: fn(&Record<'_>) -> Vec<u8>,
    ) -> Result<Option<Bytes>, ConditionalAppendError> {
        let search_task = self.cold_reads.run(move || {
            let batch = Batch::parse(&batch).map_err(unreadable_error)?;
            let records = batch
                .records(batch.record_section())
                .collect::<Result<Vec<_>, _>>();
            let mut records = records.map_err(unreadable_error)?;
            let mut missing_identities = BTreeSet::from_iter(records.iter().map(identity));

            let log = partition.log().map_err(unreadable_error)?;
            for_each_record(
                &log,
                offsets.start.max(log.log_start())..offsets.end,
                |entry| {
                    missing_identities.remove(&identity(&entry.record()));
                },
            )?;
            records.retain(|record| missing_identities.contains(&identity(record)));
            (!records.is_empty())
                .then(|| rebuild_batch(&batch, records.iter()))
                .transpose()
        });
        search_task
            .await
            .unwrap_or(Err(ConditionalAppendError::Rejected(
                PartitionAppendError::NotLeader,
            )))
    }
}

/// Builds a batch with some `records` of `batch`.
fn rebuild_batch<'a>(
    batch: &Batch<'_>,
    records: impl Iterator<Item = &'a Record<'a>>,
) -> Result<Bytes, ConditionalAppendError> {
    let mut builder = BatchBuilder::new(Codec::None);
    for (offset_delta, record) in (0..).zip(records) {
        builder.push_record(
            record.timestamp(&batch.header),
            &Record {
                offset_delta,
                ..*record
            },
        );
    }
    builder.build().map_err(unreadable_error)
}

/// Appends a batch that depends on the log's content, by optimistic concurrency. `build_batch`
/// inspects the offsets from `from` to the log end, and returns the batch. If another producer
/// appends meanwhile, it is called again with only the new offsets.
fn check_and_append(
    partition: &Arc<Partition>,
    mut from: Offset,
    mut build_batch: impl FnMut(&Log, Range<Offset>) -> Result<Bytes, ConditionalAppendError>,
) -> Result<AppendedBatches, ConditionalAppendError> {
    for _ in 0..ATTEMPTS_MAX {
        let log = partition.log().map_err(unreadable_error)?;
        let end = log.log_end();
        let batch = build_batch(&log, from.max(log.log_start())..end)?;

        let append_options = AppendOptions {
            expected_end: Some(end),
            ..AppendOptions::default()
        };
        match partition.append_from_client(
            &batch,
            AppendOrigin::Client,
            append_options,
            partition.min_in_sync(),
        ) {
            // The log end has moved since the check.
            Err(PartitionAppendError::Log(AppendError::OutOfOrder { .. })) => from = end,
            appended => {
                let result = appended.inspect(|appended| partition.count_produced(&appended.info));
                return result.map_err(ConditionalAppendError::Rejected);
            }
        }
    }
    Err(unreadable_error(
        "the log grows faster than it can be checked",
    ))
}

/// Calls `visit` with each record at these offsets in order, whether it is acknowledged or not.
/// Skips transaction markers.
fn for_each_record(
    log: &Log,
    offsets: Range<Offset>,
    mut visit: impl FnMut(Entry),
) -> Result<(), ConditionalAppendError> {
    let Range {
        start: mut next,
        end,
    } = offsets;
    while next < end {
        let slice = log
            .read(next, end, SCAN_READ_BYTES)
            .map_err(unreadable_error)?;
        for region in &slice.regions {
            let batch_bytes = load_region(region, DiskWait::Allowed)
                .map_err(ConditionalAppendError::Unreadable)?;
            for batch in batches(&batch_bytes) {
                let batch = batch.map_err(unreadable_error)?;
                // A window holds a limited number of records, so a large batch takes several.
                while next < batch.header.next_offset() && !batch.header.attributes.is_control() {
                    let mut window = RecordWindow::empty_at(next);
                    window
                        .add_batch(&batch, &batch_bytes)
                        .map_err(unreadable_error)?;
                    next = window.offsets.end;
                    window.entries.into_iter().for_each(&mut visit);
                }
            }
        }
        next = if slice.regions.is_empty() {
            end
        } else {
            slice.next_offset
        };
    }
    Ok(())
}

fn unreadable_error(error: impl std::fmt::Display) -> ConditionalAppendError {
    ConditionalAppendError::Unreadable(PartitionReadError::Storage(error.to_string()))
}
