//! Checks that the copy of a compacted partition lacks no deletion.
//!
//! The source does not wait for a mirror. If the copy is behind for longer than
//! `delete.retention.ms`, a gap may have held a tombstone. But compaction removes a value before
//! its tombstone, and aborted records before their marker. So nothing is lacking if the source
//! still has each copied record that is the last of its key. The copy goes on past such a gap, and
//! both logs are compared afterwards.
//!
//! Invariant: the metadata has the flag `needs_deletion_check` from before the first append past
//! such a gap until the check has passed. Meanwhile the partition is not sealed.

mod comparison;
pub(super) mod state;

use std::time::Duration;

use bytes::Bytes;
use client::Connection;
use metadata::mirrors::MirrorStep;
use records::{BatchHeader, Offset, batches};
use wire::ErrorCode;

use self::comparison::{LogComparison, MayLackDeletion};
use self::state::DeletionCheck;
use super::compare::LocalLog;
use super::source_clients::{self, SourceClients, describe_source_error};
use super::worker::PartitionWorker;
use crate::copy_flags::CopyFlags;
use crate::limits::CHECKED_BYTES_MAX;

const MISSED_DELETIONS_REASON: &str = "the copy was behind for longer than the source's delete.retention.ms, so it may lack deletions";

/// Prepares to append past an offset gap in a compacted source, where a tombstone may have been
/// removed before it was copied. Flags the partition in the metadata, so that both logs are
/// compared later.
///
/// The outer error is temporary. The inner one is permanent, and is the reason to stop the
/// partition.
pub(super) async fn prepare_append_after_gap(
    worker: &mut PartitionWorker,
) -> Result<Result<(), String>, String> {
    // The later comparison cannot read records from tiered storage.
    let can_check = worker
        .partition
        .remote_log()
        .is_none_or(|tiered| tiered.start >= tiered.end);
    let cursor = if can_check {
        worker.cursor.as_ref()
    } else {
        None
    };
    let Some(connection) = cursor.map(|cursor| cursor.connection().clone()) else {
        return Ok(Err(MISSED_DELETIONS_REASON.to_owned()));
    };

    // Compare the open transactions right now. If the gap has swallowed the marker of one, the
    // producer's next marker would wrongly commit or abort it.
    let LocalLog {
        start,
        last_stable,
        end,
        ..
    } = LocalLog::read(worker).await?;
    let mut comparison = LogComparison::default();
    comparison.skip_to(last_stable.max(start));
    while comparison.next_offset() < end {
        if compare_next_batches(worker, &connection, &mut comparison, end)
            .await?
            .is_err()
        {
            return Ok(Err(MISSED_DELETIONS_REASON.to_owned()));
        }
    }

    let flags = CopyFlags {
        needs_deletion_check: true,
        ..worker.flags()
    };
    if flags != worker.flags() {
        worker
            .mirrors
            .submit_steps(vec![(worker.partition_at_epoch(), flags.to_step())])
            .await
            .map_err(|error| error.message)?;
    }
    worker.deletion_check = DeletionCheck::default();
    Ok(Ok(()))
}

/// Compares the next part of the local and the source log, to check that the mirror of a compacted
/// partition has missed no tombstone. `rate` limits the bytes per second. Returns a state change
/// for the controller once the check has passed or failed, and `None` while it goes on.
#[env::boxed]
pub(super) async fn advance_deletion_check(
    worker: &mut PartitionWorker,
    clients: &SourceClients,
    rate: Option<u64>,
) -> Result<Option<MirrorStep>, String> {
    worker.deletion_check.runs_next = false;
    let Some(cursor) = &worker.cursor else {
        return Ok(None);
    };
    let end = cursor.log_end;
    let copied_below = cursor.fetch_offset;
    let leader = Some((cursor.source_node, cursor.source_epoch));
    let connection = clients
        .source
        .cluster
        .connect_to_node(cursor.source_node)
        .await
        .map_err(|error| error.to_string())?;

    // Expired records would count as deleted ones.
    let has_expired_records =
        worker.flags().is_initial_copy && worker.source_start > worker.partition.log_start();
    // The expired records have to be trimmed first, which is not allowed right now.
    if has_expired_records
        && worker
            .mirrors
            .internal_client
            .replicas
            .are_deletions_blocked()
    {
        return Ok(None);
    }
    if has_expired_records {
        trim_expired(worker).await?;
    }

    let mut comparison = std::mem::take(&mut worker.deletion_check.comparison);
    let previous_leader = std::mem::replace(&mut worker.deletion_check.leader, leader);
    // Another replica may be compacted differently, so start over.
    if previous_leader != leader {
        comparison = LogComparison::default();
    }
    comparison.skip_to(worker.partition.log_start());
    let outcome = if comparison.next_offset() < end {
        compare_next_batches(worker, &connection, &mut comparison, end).await
    } else {
        Ok(Ok(0))
    };
    worker.deletion_check.comparison = comparison;

    let verdict = match outcome? {
        Ok(bytes) => {
            let transfer_time = rate
                .map(|rate| Duration::from_micros(bytes.saturating_mul(1_000_000) / rate.max(1)));
            worker.deletion_check.throttled_until =
                worker.now() + transfer_time.unwrap_or_default();
            worker.deletion_check.comparison.verdict(end, copied_below)
        }
        Err(MayLackDeletion) => Some(Err(MayLackDeletion)),
    };
    Ok(verdict.map(|verdict| match verdict {
        Ok(()) => MirrorStep::Synced(worker.synced_ms()),
        Err(MayLackDeletion) => MirrorStep::Stop(MISSED_DELETIONS_REASON.to_owned()),
    }))
}

/// Deletes the local records that retention has deleted at the source while the partition's initial
/// copy was running. The check for missed tombstones would otherwise take them for deleted keys.
async fn trim_expired(worker: &PartitionWorker) -> Result<(), String> {
    let trim_offset = worker.source_start.min(worker.partition.high_watermark());
    if trim_offset <= worker.partition.log_start() {
        return Ok(());
    }

    // Look at the last batch to delete. If its offset is in a gap, this reads the next batch, whose
    // later timestamp only makes the deletion less likely.
    let newest = read_local_batches(
        worker,
        trim_offset - 1,
        worker.partition.high_watermark(),
        0,
    )
    .await?;
    if !BatchHeader::parse(&newest)
        .is_ok_and(|header| worker.is_explained_by_retention(header.max_timestamp.0))
    {
        return Ok(());
    }

    let partition = worker.partition.clone();
    let trimming = worker
        .mirrors
        .internal_client
        .replicas
        .cold_reads
        .run(move || partition.delete_mirrored_records(trim_offset));
    trimming
        .await
        .map_err(|error| error.to_string())?
        .map_err(|error| error.to_string())
}

/// Reads batches of the local copy from `from` to `end`, up to `bytes_max`. Returns at least one
/// batch if there is any.
async fn read_local_batches(
    worker: &PartitionWorker,
    from: Offset,
    end: Offset,
    bytes_max: usize,
) -> Result<Bytes, String> {
    let partition = worker.partition.clone();
    let read = move || -> Result<Bytes, Box<dyn std::error::Error + Send + Sync>> {
        Ok(partition.log()?.read(from, end, bytes_max)?.load()?)
    };
    let outcome = worker
        .mirrors
        .internal_client
        .replicas
        .cold_reads
        .run(read)
        .await
        .map_err(|error| error.to_string())?;
    outcome.map_err(|error| format!("the copy cannot be read: {error}"))
}

/// Reads the next batches of the local and the source log, from where `comparison` stands up to
/// `end` at most, and compares them. Returns how many bytes the source has sent.
///
/// The outer error is temporary. The inner one says that the copy may have missed a tombstone.
async fn compare_next_batches(
    worker: &PartitionWorker,
    connection: &Connection,
    comparison: &mut LogComparison,
    end: Offset,
) -> Result<Result<u64, MayLackDeletion>, String> {
    let epoch = worker
        .cursor
        .as_ref()
        .ok_or("the source's leader has changed")?
        .source_epoch;
    let from = comparison.next_offset();
    let fetch_offset = from.max(worker.source_start);
    let positions = [(worker, epoch, fetch_offset)];
    let (mut responses, _) =
        source_clients::send_fetch(connection, &positions, CHECKED_BYTES_MAX, Duration::ZERO)
            .await?;
    let response = responses
        .pop()
        .flatten()
        .ok_or("the source leaves the partition out")?;
    ErrorCode::from_wire(response.error_code)
        .ok()
        .map_err(describe_source_error)?;

    let source_end = Offset(response.high_watermark);
    let source_batches = response
        .records
        .and_then(|records| records.to_bytes())
        .unwrap_or_default();
    let last = batches(&source_batches)
        .tolerating_partial_tail()
        .flatten()
        .last();
    // The response has all source batches below this offset. It is empty if the source has no more.
    let covered_end = match last
        .map(|batch| batch.header.next_offset())
        .filter(|offset| *offset > from)
    {
        Some(covered_end) => covered_end.min(end),
        None if fetch_offset >= source_end => end,
        None => {
            return Err(format!(
                "the source has nothing at offset {fetch_offset} now"
            ));
        }
    };
    let local_batches = read_local_batches(
        worker,
        from,
        covered_end,
        CHECKED_BYTES_MAX.unsigned_abs() as usize,
    )
    .await?;

    // Decompressing batches takes too long for a thread that serves connections.
    let mut owned_comparison = std::mem::take(comparison);
    let comparing = worker
        .mirrors
        .internal_client
        .replicas
        .cold_reads
        .run(move || {
            let outcome = owned_comparison.compare_batches(
                &local_batches,
                &source_batches,
                covered_end,
                source_end,
            );
            (
                owned_comparison,
                outcome.map(|()| source_batches.len() as u64),
            )
        });
    let (owned_comparison, outcome) = comparing.await.map_err(|error| error.to_string())?;
    *comparison = owned_comparison;
    Ok(outcome)
}
