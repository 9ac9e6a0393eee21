//! Appends that depend on the records that have arrived since an offset.
//!
//! The check reads the log without its lock. The append then names the end that the check has
//! seen, and fails if that has moved. So the two are one step, and other producers never wait.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use log::{AppendError, Intake, Log, Origin, Wait};
use records::{Batch, BatchBuilder, Codec, Offset, Record, batches};
use replication::{AppendRefusal, Appended, Partition};

use crate::entries::{Entry, Window};
use crate::error::ReadRefusal;
use crate::read::load;
use crate::replicas::Replicas;

/// How much of the log one read takes.
const READ_BYTES: usize = 64 << 10;
/// How often the end may move between the check and the append.
const ATTEMPTS_MAX: usize = 1_000;

/// Why a conditional append has not happened.
#[derive(Debug, thiserror::Error)]
pub enum NotAppended {
    /// The last record that conflicts. It may not be acknowledged yet.
    #[error("the record at offset {} conflicts", .0.offset)]
    Conflict(Entry),
    /// The log could not be checked.
    #[error(transparent)]
    Unreadable(ReadRefusal),
    /// The partition takes no records, or not these.
    #[error(transparent)]
    Refused(AppendRefusal),
}

impl Replicas {
    /// Appends `batch` unless a record at or after `from` conflicts. Does not wait for the disk.
    pub async fn append_unless(
        &self,
        partition: Arc<Partition>,
        batch: Bytes,
        from: Offset,
        conflicts: impl Fn(&Entry) -> bool + Send + 'static,
    ) -> Result<Appended, NotAppended> {
        let appending = self.cold_reads.run(move || {
            append(&partition, from, |log, offsets| {
                let mut last = None;
                scan(log, offsets, |entry| {
                    if conflicts(&entry) {
                        last = Some(entry);
                    }
                })?;
                last.map_or_else(|| Ok(batch.clone()), |entry| Err(NotAppended::Conflict(entry)))
            })
        });
        appending.await.unwrap_or(Err(NotAppended::Refused(AppendRefusal::NotLeader)))
    }

    /// Appends the records of an uncompressed `batch` whose `identity` no record at or after `from` has. Returns the offset that
    /// has to be acknowledged for all of them to be stored.
    pub async fn append_missing(
        &self,
        partition: Arc<Partition>,
        batch: Bytes,
        from: Offset,
        identity: fn(&Record<'_>) -> Vec<u8>,
    ) -> Result<Offset, NotAppended> {
        let appending = self.cold_reads.run(move || {
            let batch = Batch::parse(&batch).map_err(unreadable)?;
            let records = batch.records(batch.record_section()).collect::<Result<Vec<_>, _>>();
            let records = records.map_err(unreadable)?;
            let mut missing = BTreeSet::from_iter(records.iter().map(identity));

            append(&partition, from, |log, offsets| {
                let mut last = None;
                scan(log, offsets, |entry| {
                    if missing.remove(&identity(&entry.record())) {
                        last = Some(entry);
                    }
                })?;
                if let Some(entry) = last.filter(|_| missing.is_empty()) {
                    return Err(NotAppended::Conflict(entry));
                }

                let mut rest = BatchBuilder::new(Codec::None);
                let lacking = records.iter().filter(|record| missing.contains(&identity(record)));
                for (offset_delta, record) in (0..).zip(lacking) {
                    rest.push_record(
                        record.timestamp(&batch.header),
                        &Record { offset_delta, ..*record },
                    );
                }
                rest.build().map_err(unreadable)
            })
        });
        match appending.await.unwrap_or(Err(NotAppended::Refused(AppendRefusal::NotLeader))) {
            Ok(appended) => Ok(appended.acknowledged_at),
            Err(NotAppended::Conflict(last)) => Ok(last.offset.next()),
            Err(error) => Err(error),
        }
    }
}

/// Appends the batch that `decide` returns once it has seen all offsets from `from` to the log's end. It gets each offset once.
fn append(
    partition: &Arc<Partition>,
    mut from: Offset,
    mut decide: impl FnMut(&Log, Range<Offset>) -> Result<Bytes, NotAppended>,
) -> Result<Appended, NotAppended> {
    for _ in 0..ATTEMPTS_MAX {
        let log = partition.log().map_err(unreadable)?;
        let end = log.log_end();
        let batch = decide(&log, from.max(log.log_start())..end)?;

        let intake = Intake { expected_end: Some(end), ..Intake::default() };
        match partition.append_from_client(&batch, Origin::Client, intake, partition.min_in_sync())
        {
            Err(AppendRefusal::Log(AppendError::OutOfOrder { .. })) => from = end,
            appended => {
                let counted = appended.inspect(|appended| partition.count_in(&appended.info));
                return counted.map_err(NotAppended::Refused);
            }
        }
    }
    Err(unreadable("the log grows faster than it can be checked"))
}

/// Visits the records at these offsets in order, whether they are acknowledged or not.
fn scan(
    log: &Log,
    offsets: Range<Offset>,
    mut visit: impl FnMut(Entry),
) -> Result<(), NotAppended> {
    let Range { start: mut next, end } = offsets;
    while next < end {
        let slice = log.read(next, end, READ_BYTES, true).map_err(unreadable)?;
        for region in &slice.regions {
            let stored = load(region, Wait::ForDisk).map_err(NotAppended::Unreadable)?;
            for batch in batches(&stored) {
                let batch = batch.map_err(unreadable)?;
                // A window holds a limited number of records, so a large batch takes several.
                while next < batch.header.next_offset() && !batch.header.attributes.is_control() {
                    let mut window = Window::at(next);
                    window.unpack(&batch, &stored).map_err(unreadable)?;
                    next = window.offsets.end;
                    window.entries.into_iter().for_each(&mut visit);
                }
            }
        }
        next = if slice.regions.is_empty() { end } else { slice.next };
    }
    Ok(())
}

fn unreadable(error: impl std::fmt::Display) -> NotAppended {
    NotAppended::Unreadable(ReadRefusal::Storage(error.to_string()))
}
