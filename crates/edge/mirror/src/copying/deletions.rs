//! Checks that the copy of a compacted partition lacks no deletion.
//!
//! The source does not wait for a mirror. If the copy is behind for longer than `delete.retention.ms`, a gap may have held a tombstone.
//! But compaction removes a value before its tombstone, and aborted records before their marker. So nothing is lacking if the source
//! still has each copied record that is the last of its key. The copy goes on past such a gap, and both logs are compared afterwards.
//!
//! Invariant: the metadata has the mark `is_unchecked` from before the first append past such a gap until the check has passed.
//! Meanwhile the partition is not sealed.

mod comparison;
pub(super) mod state;

use std::time::Duration;

use bytes::Bytes;
use client::Connection;
use metadata::mirrors::Step;
use records::{BatchHeader, Offset, batches};
use wire::ErrorCode;

use self::comparison::{Comparison, MayLackDeletion};
use self::state::DeletionCheck;
use super::compare::Tail;
use super::lane::Lane;
use super::link::{self, Link, refused};
use crate::limits::CHECKED_BYTES_MAX;
use crate::marks::Marks;

const MAY_LACK: &str = "the copy was behind for longer than the source's delete.retention.ms, so it may lack deletions";

/// Prepares an append past a gap that may have held a tombstone, and marks the partition as unchecked.
///
/// The outer error is temporary. The inner one is permanent, and is the reason to stop the partition.
pub(super) async fn pass_gap(lane: &mut Lane) -> Result<Result<(), String>, String> {
    // The check reads no records from a bucket.
    let can_check = lane.partition.remote().is_none_or(|it| it.start >= it.end);
    let route = if can_check { lane.route.as_ref() } else { None };
    let Some(connection) = route.map(|route| route.connection.clone()) else {
        return Ok(Err(MAY_LACK.to_owned()));
    };

    // If the gap has held the marker of an open transaction, the producer's next marker would decide that for readers at once.
    let Tail { start, stable, end, .. } = Tail::of(lane).await?;
    let mut open = Comparison::default();
    open.skip_to(stable.max(start));
    while open.next() < end {
        if step(lane, &connection, &mut open, end).await?.is_err() {
            return Ok(Err(MAY_LACK.to_owned()));
        }
    }

    let marks = Marks { is_unchecked: true, ..lane.marks() };
    if marks != lane.marks() {
        lane.mirrors.take(vec![(lane.led(), marks.step())]).await.map_err(|error| error.message)?;
    }
    lane.deletions = DeletionCheck::default();
    Ok(Ok(()))
}

/// Compares the next part of both logs. Returns a step once the check has passed or failed.
#[env::boxed]
pub(super) async fn advance(
    lane: &mut Lane,
    link: &Link,
    rate: Option<u64>,
) -> Result<Option<Step>, String> {
    lane.deletions.has_turn = false;
    let Some(route) = &lane.route else { return Ok(None) };
    let end = route.end;
    let copied_below = route.next;
    let leader = Some((route.node, route.epoch));
    let connection =
        link.source.cluster.node(route.node).await.map_err(|error| error.to_string())?;

    // Expired records would count as deleted ones.
    let has_expired_records =
        lane.marks().is_first_copy && lane.source_start > lane.partition.log_start();
    if has_expired_records && lane.mirrors.remote.replicas.holds_trims() {
        return Ok(None);
    }
    if has_expired_records {
        trim_expired(lane).await?;
    }

    let mut comparison = std::mem::take(&mut lane.deletions.comparison);
    if std::mem::replace(&mut lane.deletions.leader, leader) != leader {
        comparison = Comparison::default();
    }
    comparison.skip_to(lane.partition.log_start());
    let outcome = if comparison.next() < end {
        step(lane, &connection, &mut comparison, end).await
    } else {
        Ok(Ok(0))
    };
    lane.deletions.comparison = comparison;

    let verdict = match outcome? {
        Ok(bytes) => {
            let cost = rate
                .map(|rate| Duration::from_micros(bytes.saturating_mul(1_000_000) / rate.max(1)));
            lane.deletions.throttled_until = lane.now() + cost.unwrap_or_default();
            lane.deletions.comparison.verdict(end, copied_below)
        }
        Err(MayLackDeletion) => Some(Err(MayLackDeletion)),
    };
    Ok(verdict.map(|verdict| match verdict {
        Ok(()) => Step::Synced(lane.synced_ms()),
        Err(MayLackDeletion) => Step::Stop(MAY_LACK.to_owned()),
    }))
}

/// Deletes the records of a first copy that have expired at the source, because nothing can show that their keys are still there.
async fn trim_expired(lane: &Lane) -> Result<(), String> {
    let to = lane.source_start.min(lane.partition.high_watermark());
    if to <= lane.partition.log_start() {
        return Ok(());
    }

    // After a gap, this is a batch that the source still has. Its later timestamp only makes a trim less likely.
    let newest = read_copy(lane, to - 1, lane.partition.high_watermark(), 0).await?;
    if !BatchHeader::parse(&newest).is_ok_and(|header| lane.has_expired(header.max_timestamp.0)) {
        return Ok(());
    }

    let partition = lane.partition.clone();
    let trimming = lane.mirrors.remote.replicas.cold_reads.run(move || partition.trim_mirrored(to));
    trimming.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}

/// Reads batches of the local copy from `from` to `end`, up to `bytes_max`. Returns at least one batch if there is any.
async fn read_copy(
    lane: &Lane,
    from: Offset,
    end: Offset,
    bytes_max: usize,
) -> Result<Bytes, String> {
    let partition = lane.partition.clone();
    let read = move || -> Result<Bytes, Box<dyn std::error::Error + Send + Sync>> {
        Ok(partition.log()?.read(from, end, bytes_max, true)?.load()?)
    };
    let outcome = lane
        .mirrors
        .remote
        .replicas
        .cold_reads
        .run(read)
        .await
        .map_err(|error| error.to_string())?;
    outcome.map_err(|error| format!("the copy cannot be read: {error}"))
}

/// Reads both logs from the comparison's offset on, and compares them below `end`. Returns the bytes that the source has sent.
async fn step(
    lane: &Lane,
    connection: &Connection,
    comparison: &mut Comparison,
    end: Offset,
) -> Result<Result<u64, MayLackDeletion>, String> {
    let epoch = lane.route.as_ref().ok_or("the source's leader has changed")?.epoch;
    let from = comparison.next();
    let asked = from.max(lane.source_start);
    let wanted = [(lane, epoch, asked)];
    let (mut answers, _) =
        link::fetch(connection, &wanted, CHECKED_BYTES_MAX, Duration::ZERO).await?;
    let answer = answers.pop().flatten().ok_or("the source leaves the partition out")?;
    ErrorCode::from_wire(answer.error_code).ok().map_err(refused)?;

    let source_end = Offset(answer.high_watermark);
    let theirs = answer.records.and_then(|records| records.to_bytes()).unwrap_or_default();
    let last = batches(&theirs).tolerating_partial_tail().flatten().last();
    let covered = match last.map(|batch| batch.header.next_offset()).filter(|it| *it > from) {
        Some(covered) => covered.min(end),
        None if asked >= source_end => end,
        None => return Err(format!("the source has nothing at offset {asked} now")),
    };
    let ours = read_copy(lane, from, covered, CHECKED_BYTES_MAX.unsigned_abs() as usize).await?;

    // Unpacking batches takes too long for a thread that serves connections.
    let mut moved = std::mem::take(comparison);
    let comparing = lane.mirrors.remote.replicas.cold_reads.run(move || {
        let outcome = moved.add(&ours, &theirs, covered, source_end);
        (moved, outcome.map(|()| theirs.len() as u64))
    });
    let (moved, outcome) = comparing.await.map_err(|error| error.to_string())?;
    *comparison = moved;
    Ok(outcome)
}
