//! Fetches the next batches of some partitions from one node of the source, and appends them as
//! they are.

use std::time::Duration;

use broker::read::has_hidden_records;
use broker::{AppendError, PartitionAppendError};
use bytes::Bytes;
use env::clock::sleep;
use metadata::mirrors::{MirrorStage, MirrorStep};
use records::{BatchError, BatchHeader, LeaderEpoch, Offset, batches};
use wire::ErrorCode;
use wire::messages::fetch::PartitionData;

use super::deletions;
use super::source_clients::{self, describe_source_error};
use super::worker::{PartitionWorker, SourceBounds};
use crate::copy_sources;
use crate::fetch_group::{FetchGroup, Traffic};
use crate::limits::{FETCH_BYTES_MAX, FETCH_BYTES_MIN, FETCH_WAIT, TRIM_DELAY};
use crate::planted::is_disabled_for_test;

/// The whole batches of a fetch response that the copy lacks.
#[derive(Debug, Default, PartialEq, Eq)]
struct NewBatches {
    batches: Bytes,
    last: Option<BatchHeader>,
    highest_epoch: Option<LeaderEpoch>,
    /// Whether compaction or freeing has removed records before or among them.
    has_gap: bool,
    has_delayed_records: bool,
}

impl NewBatches {
    /// Selects the whole batches in a fetch response that have offsets at or after `next_offset`,
    /// and records whether offsets are missing among them. Fails if a batch cannot be parsed.
    fn select(bytes: &Bytes, mut next_offset: Offset) -> Result<NewBatches, String> {
        let mut new_batches = NewBatches::default();
        let mut start_byte = 0;
        let mut end_byte = 0;
        for batch in batches(bytes).tolerating_partial_tail() {
            let batch = batch.map_err(|error| match error {
                BatchError::OldMagic { magic } => format!(
                    "the source has records in format v{magic}, from before Kafka 0.11, at offset {next_offset}, and a mirror copies only v2; \
                     resume once they are deleted there, or copy this topic with MirrorMaker 2"
                ),
                error => format!("the source's batch at offset {next_offset} cannot be copied: {error}"),
            })?;

            let header = batch.header;
            end_byte += batch.bytes.len();
            // Skip the leading batches that the copy already has.
            if header.next_offset() <= next_offset && new_batches.last.is_none() {
                start_byte = end_byte;
                continue;
            }

            // A batch with fewer records than offsets has been compacted.
            new_batches.has_gap |=
                header.base_offset > next_offset || header.record_count <= header.last_offset_delta;
            new_batches.has_delayed_records |= has_hidden_records(&header);
            new_batches.last = Some(header);
            next_offset = header.next_offset();
            new_batches.highest_epoch = new_batches.highest_epoch.max(Some(header.leader_epoch));
        }
        Ok(NewBatches {
            batches: bytes.slice(start_byte..end_byte),
            ..new_batches
        })
    }
}

/// Sends one fetch to the source cluster for the partitions of all `workers` of a `group`, and
/// appends the batches to the local logs. Returns the workers and the number of bytes received.
///
/// With a `rate` limit in bytes per second, the fetch asks for a quarter of it.
#[env::boxed]
pub(super) async fn fetch_and_append(
    mirror_name: &str,
    group: FetchGroup,
    mut workers: Vec<PartitionWorker>,
    rate: Option<u64>,
) -> (Vec<PartitionWorker>, u64) {
    // Those that have waited longest come first, as the response may be full before it reaches the
    // last.
    workers.sort_by_key(|worker| (worker.last_append_at, worker.key()));
    let Some((mirrors, connection)) = workers.first().and_then(|first| {
        Some((
            first.mirrors.clone(),
            first.cursor.as_ref()?.connection().clone(),
        ))
    }) else {
        return (workers, 0);
    };

    let max_bytes = rate
        .and_then(|rate| i32::try_from(rate / 4).ok())
        .unwrap_or(i32::MAX)
        .clamp(FETCH_BYTES_MIN, FETCH_BYTES_MAX);
    let positions = Vec::from_iter(workers.iter().filter_map(|worker| {
        worker
            .cursor
            .as_ref()
            .map(|cursor| (worker, cursor.source_epoch, cursor.fetch_offset))
    }));

    let sent_ms = mirrors.internal_client.now_ms();
    let pending = mirrors.begin_fetch(mirror_name, group);
    let fetched = source_clients::send_fetch(&connection, &positions, max_bytes, FETCH_WAIT).await;
    drop(pending);
    let (responses, mut pause) = match fetched {
        Ok(result) => result,
        Err(problem) => {
            workers
                .iter_mut()
                .for_each(|worker| worker.fail_since(sent_ms, &problem));
            return (workers, 0);
        }
    };

    // The source may have got these records after the mirror was paused.
    let image = mirrors.node().image();
    let mut bytes = 0;
    let mirror = image.mirror(mirror_name);
    if mirror.is_some_and(|mirror| mirror.stage == MirrorStage::Paused) {
        return (workers, 0);
    }

    // The first dead letter of a denied topic must not be readable here before that denial applies
    // to it.
    let has_records = responses.iter().flatten().any(|response| {
        response
            .records
            .as_ref()
            .is_some_and(|records| !records.is_empty())
    });
    if let Some(mirror) = mirror
        && has_records
        && mirror.choice.acls
        && image.policy().acls().has_any_denial()
        && let Err(problem) = copy_sources::sync_copy_sources(&mirrors, mirror, &connection).await
    {
        workers.iter_mut().for_each(|worker| worker.fail(&problem));
        return (workers, 0);
    }

    for (worker, response) in workers.iter_mut().zip(responses) {
        let Some(response) = response else { continue };
        bytes += response
            .records
            .as_ref()
            .map_or(0, |records| records.len() as u64);
        match handle_partition_response(worker, response, sent_ms).await {
            Ok(extra_pause) => pause += extra_pause,
            Err(problem) => worker.fail(problem),
        }

        let traffic = Traffic::classify(worker.last_append_at, worker.now());
        if let Some(cursor) = &mut worker.cursor {
            cursor.traffic = traffic;
        }
    }
    if !pause.is_zero() {
        sleep(pause).await;
    }
    (workers, bytes)
}

/// Handles one partition of the source cluster's fetch response: appends its new batches, and
/// updates the worker's progress. `sent_ms` is when the fetch was sent.
///
/// Returns how long to pause, so that copying leaves disk time for producers. `Err` is a temporary
/// failure.
async fn handle_partition_response(
    worker: &mut PartitionWorker,
    response: PartitionData,
    sent_ms: i64,
) -> Result<Duration, String> {
    ErrorCode::from_wire(response.error_code)
        .ok()
        .map_err(describe_source_error)?;
    let Some(next_offset) = worker.cursor.as_ref().map(|cursor| cursor.fetch_offset) else {
        return Ok(Duration::ZERO);
    };
    let start = Offset(response.log_start_offset);
    let end = Offset(response.high_watermark);
    let has_open_transaction = (0..response.high_watermark).contains(&response.last_stable_offset);
    worker.progress.source_end = Some(end.0);
    worker.progress.has_open_transaction = has_open_transaction;
    worker.source_start = start;
    // If a check for missed tombstones is running, it alternates with the fetches.
    worker.deletion_check.runs_next = true;

    let outcome = match NewBatches::select(
        &response
            .records
            .and_then(|records| records.to_bytes())
            .unwrap_or_default(),
        next_offset,
    ) {
        Ok(NewBatches { last: None, .. }) => {
            // A promotion waits until the source has been idle for a while.
            let is_idle = next_offset == end && !has_open_transaction;
            worker.source_idle_since =
                is_idle.then(|| worker.source_idle_since.unwrap_or_else(|| worker.now()));
            Ok(Duration::ZERO)
        }
        Ok(new_batches) => append_batches(worker, new_batches, end).await?,
        Err(reason) => Err(reason),
    };

    match outcome {
        // Without a cursor, the logs have to be compared again before any progress counts.
        Ok(_) if worker.cursor.is_none() => {}
        Ok(_) => {
            worker.record_success();
            worker.pending_bounds.get_or_insert(SourceBounds {
                time_ms: sent_ms,
                start,
                end,
            });
            trim_repartition_topic(worker, start).await?;
        }
        Err(ref reason) => worker.record_mismatch(reason.clone()),
    }
    Ok(outcome.unwrap_or_default())
}

/// Deletes the local records of a Kafka Streams repartition topic below the source's log `start`.
/// Such a topic has no retention, so nothing else would delete them.
///
/// The deletion waits for `TRIM_DELAY`, so that the group's offsets are copied first. A topic with
/// tiered storage is left alone.
async fn trim_repartition_topic(worker: &mut PartitionWorker, start: Offset) -> Result<(), String> {
    let partition = worker.partition.clone();
    let now = worker.now();
    if start <= partition.log_start()
        || !worker.is_repartition_topic()
        || partition.remote_log().is_some()
    {
        return Ok(());
    }
    worker.pending_trim.get_or_insert((start, now + TRIM_DELAY));
    let are_trims_blocked = worker
        .mirrors
        .internal_client
        .replicas
        .are_deletions_blocked();
    let due = worker
        .pending_trim
        .take_if(|(_, due_at)| now >= *due_at && !are_trims_blocked);
    let Some((trim_offset, _)) = due else {
        return Ok(());
    };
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

/// Appends batches from the source to the mirrored partition, unchanged and at the same offsets.
/// Returns the pause that the disk's budget for background work demands.
///
/// The outer error is temporary. The inner one is permanent, and is the reason to stop the
/// partition.
async fn append_batches(
    worker: &mut PartitionWorker,
    new_batches: NewBatches,
    source_end: Offset,
) -> Result<Result<Duration, String>, String> {
    let mirrors = worker.mirrors.clone();
    let partition = worker.partition.clone();
    let epoch = worker.leader_epoch;
    let behind_ms = mirrors
        .internal_client
        .now_ms()
        .saturating_sub(worker.synced_ms());
    let is_empty = worker
        .cursor
        .as_ref()
        .is_some_and(|cursor| cursor.log_end == partition.log_start());

    // The gaps that a first copy finds can be older than the mirror.
    let was_in_sync = worker.synced_ms() > 0 && !worker.flags().is_initial_copy;
    if new_batches.has_gap
        && was_in_sync
        && worker.source_delete_retention_ms().is_none()
        && !worker.can_skip_gaps()
    {
        let end = partition.high_watermark();
        return Ok(Err(format!(
            "the source has deleted records from offset {end} on before they were copied"
        )));
    }

    if is_empty {
        worker.last_empty_ms = mirrors.internal_client.now_ms();
    } else if new_batches.has_gap
        && !worker.can_skip_gaps()
        && worker
            .source_delete_retention_ms()
            .is_some_and(|retention_ms| {
                behind_ms > retention_ms && !is_disabled_for_test("tombstones")
            })
        && let Err(reason) = deletions::prepare_append_after_gap(worker).await?
    {
        return Ok(Err(reason));
    }

    // The local leader epoch has to stay above those of the copied batches, so have it raised
    // first.
    if let Some(source_epoch) = new_batches
        .highest_epoch
        .filter(|highest| *highest >= epoch && !is_disabled_for_test("epochs"))
    {
        mirrors
            .submit_steps(vec![(
                worker.partition_at_epoch(),
                MirrorStep::ExceedEpoch(source_epoch.0),
            )])
            .await
            .map_err(|error| error.message)?;
        return Err("the source has a new leader epoch".to_owned());
    }

    // The source has records with delayed delivery, which the topic here has to support, too.
    if new_batches.has_delayed_records && !partition.delays_delivery() {
        mirrors
            .internal_client
            .replicas
            .enable_delivery_delay(&partition.id().topic)
            .await
            .map_err(|error| error.to_string())?;
        if !partition.delays_delivery() {
            return Ok(Err(
                "the source has delayed records, and the copy cannot have delivery.delay"
                    .to_owned(),
            ));
        }
    }

    let started_at = worker.now();
    let batches = new_batches.batches;
    let appending = mirrors
        .internal_client
        .replicas
        .cold_reads
        .run(move || partition.append_mirrored(&batches, epoch));
    let info = match appending.await.map_err(|error| error.to_string())? {
        Ok(appended) => appended.info,
        Err(PartitionAppendError::Log(error))
            if !matches!(error, AppendError::Storage(_)) && worker.is_current() =>
        {
            return Ok(Err(format!(
                "the source's batches cannot be copied: {error}"
            )));
        }
        Err(rejection) => return Err(rejection.to_string()),
    };

    let now = worker.now();
    worker.partition.count_produced(&info);
    worker.source_idle_since = None;
    worker.last_append_at = Some(now);
    worker.progress.last_batch_ms = new_batches
        .last
        .map(|header| header.max_timestamp.0)
        .filter(|ms| *ms > 0);

    if let Some(cursor) = &mut worker.cursor {
        cursor.required_high_watermark = cursor.log_end;
        cursor.log_end = info.log_end;
        cursor.fetch_offset = info.log_end;
    }

    let budget = worker.partition.storage().dir.disk_budget();
    // Only catching up counts as background work.
    Ok(Ok(if info.log_end < source_end {
        budget.pause_after(info.bytes, now.saturating_sub(started_at), now)
    } else {
        Duration::ZERO
    }))
}

#[cfg(test)]
mod tests {
    use records::{BatchBuilder, Codec, Timestamp};

    use super::*;

    fn batch(base: i64) -> Bytes {
        let mut batch = BatchBuilder::new(Codec::None).base_offset(Offset(base));
        for _ in 0..2 {
            batch.push(Timestamp(1), None, Some(b"value"), &[]);
        }
        batch.build().unwrap()
    }

    #[test]
    fn only_whole_new_batches_are_taken() {
        let all = Bytes::from([batch(0), batch(2), batch(6), batch(8).slice(..70)].concat());
        let new_batches = NewBatches::select(&all, Offset(2)).unwrap();
        assert_eq!(
            (&new_batches.batches[..], new_batches.has_gap),
            (&[batch(2), batch(6)].concat()[..], true)
        );
        assert!(
            !NewBatches::select(&all.slice(..2 * batch(0).len()), Offset(1))
                .unwrap()
                .has_gap
        );
        assert_eq!(
            NewBatches::select(&all, Offset(8)).unwrap(),
            NewBatches::default()
        );
    }

    #[test]
    fn an_old_record_format_is_named_with_its_cure() {
        // The offset, the size, a checksum, the format, attributes, a timestamp, and neither key
        // nor value.
        let message = [
            &7_i64.to_be_bytes()[..],
            &22_i32.to_be_bytes(),
            &[0; 4],
            &[1, 0],
            &[0; 8],
            &[0xFF; 8],
        ]
        .concat();
        for count in [1, 5] {
            let reason = NewBatches::select(&message.repeat(count).into(), Offset(7)).unwrap_err();
            assert!(
                reason.contains("format v1") && reason.contains("MirrorMaker 2"),
                "{reason}"
            );
        }
    }

    #[test]
    fn no_answer_panics() {
        let whole = [batch(0), batch(2)].concat();
        for (at, byte) in
            (0..whole.len()).flat_map(|at| [0, 0x7F, 0x80, 0xFF].map(|byte| (at, byte)))
        {
            let mut damaged = whole.clone();
            damaged[at] = byte;
            let _ = NewBatches::select(&damaged.into(), Offset(1));
        }
    }
}
