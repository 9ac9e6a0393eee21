//! Asks one node of the source for the next batches of some lanes, and appends them as they are.

use std::time::Duration;

use broker::read::has_hidden;
use broker::{AppendError, AppendRefusal};
use bytes::Bytes;
use env::clock::sleep;
use metadata::mirrors::{Stage, Step};
use records::{BatchError, BatchHeader, LeaderEpoch, Offset, batches};
use wire::ErrorCode;
use wire::messages::fetch::PartitionData;

use super::deletions;
use super::lane::{Lane, SourceBounds};
use super::link::{self, refused};
use crate::copy_sources;
use crate::limits::{FETCH_BYTES_MAX, FETCH_BYTES_MIN, FETCH_WAIT, TRIM_DELAY};
use crate::planted::is_off;

/// The whole batches of an answer that the copy lacks.
#[derive(Debug, Default, PartialEq, Eq)]
struct NewBatches {
    batches: Bytes,
    last: Option<BatchHeader>,
    highest_epoch: Option<LeaderEpoch>,
    /// Whether compaction or freeing has removed records before or among them.
    has_gap: bool,
    has_hidden: bool,
}

impl NewBatches {
    /// Selects the whole batches in a fetch response that have offsets at or after `next`. Fails if a batch cannot be parsed.
    fn of(bytes: &Bytes, mut next: Offset) -> Result<NewBatches, String> {
        let mut new_batches = NewBatches::default();
        let mut from = 0;
        let mut to = 0;
        for batch in batches(bytes).tolerating_partial_tail() {
            let batch = batch.map_err(|error| match error {
                BatchError::OldMagic { magic } => format!(
                    "the source has records in format v{magic}, from before Kafka 0.11, at offset {next}, and a mirror copies only v2; \
                     resume once they are deleted there, or copy this topic with MirrorMaker 2"
                ),
                error => format!("the source's batch at offset {next} cannot be copied: {error}"),
            })?;

            let header = batch.header;
            to += batch.bytes.len();
            if header.next_offset() <= next && new_batches.last.is_none() {
                from = to;
                continue;
            }

            new_batches.has_gap |=
                header.base_offset > next || header.record_count <= header.last_offset_delta;
            new_batches.has_hidden |= has_hidden(&header);
            new_batches.last = Some(header);
            next = header.next_offset();
            new_batches.highest_epoch = new_batches.highest_epoch.max(Some(header.leader_epoch));
        }
        Ok(NewBatches { batches: bytes.slice(from..to), ..new_batches })
    }
}

/// Sends one fetch to `node` of the source for all `lanes`, and appends the batches. Returns the lanes and the bytes received.
///
/// With a `rate` in bytes per second, the fetch asks for a quarter of it.
#[env::boxed]
pub(super) async fn run(
    name: &str,
    node: i32,
    mut lanes: Vec<Lane>,
    rate: Option<u64>,
) -> (Vec<Lane>, u64) {
    lanes.sort_by_key(|it| (it.served_at, it.key()));
    let Some((mirrors, connection)) = lanes
        .first()
        .and_then(|it| Some((it.mirrors.clone(), it.route.as_ref()?.connection.clone())))
    else {
        return (lanes, 0);
    };

    let size = rate
        .and_then(|it| i32::try_from(it / 4).ok())
        .unwrap_or(i32::MAX)
        .clamp(FETCH_BYTES_MIN, FETCH_BYTES_MAX);
    let wanted = Vec::from_iter(
        lanes.iter().filter_map(|it| it.route.as_ref().map(|route| (it, route.epoch, route.next))),
    );

    let asked_ms = mirrors.remote.now_ms();
    let pending = mirrors.begin_fetch(name, node);
    let fetched = link::fetch(&connection, &wanted, size, FETCH_WAIT).await;
    drop(pending);
    let (answers, mut pause) = match fetched {
        Ok(answered) => answered,
        Err(problem) => {
            lanes.iter_mut().for_each(|it| it.fail_since(asked_ms, &problem));
            return (lanes, 0);
        }
    };

    // The source may have got these records after the mirror was paused.
    let image = mirrors.node().image();
    let mut bytes = 0;
    let mirror = image.mirror(name);
    if mirror.is_some_and(|it| it.stage == Stage::Paused) {
        return (lanes, 0);
    }

    // The first dead letter of a denied topic must not be readable here before that denial applies to it.
    let has_records = answers
        .iter()
        .flatten()
        .any(|answer| answer.records.as_ref().is_some_and(|it| !it.is_empty()));
    if let Some(mirror) = mirror
        && has_records
        && mirror.choice.acls
        && image.policy().acls().iter().any(|acl| !acl.allows)
        && let Err(problem) = copy_sources::follow(&mirrors, mirror, &connection).await
    {
        lanes.iter_mut().for_each(|it| it.fail(&problem));
        return (lanes, 0);
    }

    for (lane, answer) in lanes.iter_mut().zip(answers) {
        let Some(answer) = answer else { continue };
        bytes += answer.records.as_ref().map_or(0, |it| it.len() as u64);
        match take(lane, answer, asked_ms).await {
            Ok(more) => pause += more,
            Err(problem) => lane.fail(problem),
        }
    }
    if !pause.is_zero() {
        sleep(pause).await;
    }
    (lanes, bytes)
}

/// Handles one partition of a fetch response: appends its new batches, and updates the lane's progress. `asked_ms` is when the fetch was
/// sent. Returns the pause that the disk's budget for background work demands.
async fn take(lane: &mut Lane, answer: PartitionData, asked_ms: i64) -> Result<Duration, String> {
    ErrorCode::from_wire(answer.error_code).ok().map_err(refused)?;
    let Some(next) = lane.route.as_ref().map(|it| it.next) else { return Ok(Duration::ZERO) };
    let start = Offset(answer.log_start_offset);
    let end = Offset(answer.high_watermark);
    let has_open_transaction = (0..answer.high_watermark).contains(&answer.last_stable_offset);
    lane.progress.source_end = Some(end.0);
    lane.progress.has_open_transaction = has_open_transaction;
    lane.source_start = start;
    lane.deletions.has_turn = true;

    let outcome = match NewBatches::of(
        &answer.records.and_then(|it| it.to_bytes()).unwrap_or_default(),
        next,
    ) {
        Ok(NewBatches { last: None, .. }) => {
            let is_still = next == end && !has_open_transaction;
            lane.still_since = is_still.then(|| lane.still_since.unwrap_or_else(|| lane.now()));
            Ok(Duration::ZERO)
        }
        Ok(new_batches) => append(lane, new_batches, end).await?,
        Err(reason) => Err(reason),
    };

    match outcome {
        Ok(_) if lane.route.is_none() => {}
        Ok(_) => {
            lane.trust();
            lane.mark.get_or_insert(SourceBounds { time_ms: asked_ms, start, end });
            follow_trims(lane, start).await?;
        }
        Err(ref reason) => lane.doubt(reason.clone()),
    }
    Ok(outcome.unwrap_or_default())
}

/// Trims the copy of a Kafka Streams repartition topic to the source's log `start`, after `TRIM_DELAY`. Such a topic has no retention, so
/// nothing else would delete its records.
async fn follow_trims(lane: &mut Lane, start: Offset) -> Result<(), String> {
    let partition = lane.partition.clone();
    let now = lane.now();
    if start <= partition.log_start() || !lane.is_repartition() || partition.remote().is_some() {
        return Ok(());
    }
    lane.trim.get_or_insert((start, now + TRIM_DELAY));
    let is_held = lane.mirrors.remote.replicas.holds_trims();
    let Some((to, _)) = lane.trim.take_if(|it| now >= it.1 && !is_held) else { return Ok(()) };
    let trimming = lane.mirrors.remote.replicas.cold_reads.run(move || partition.trim_mirrored(to));
    trimming.await.map_err(|it| it.to_string())?.map_err(|it| it.to_string())
}

/// Appends fetched batches to the copy, and returns the pause that the disk's budget for background work demands.
///
/// The outer error is temporary. The inner one is permanent, and is the reason to stop the partition.
async fn append(
    lane: &mut Lane,
    new_batches: NewBatches,
    source_end: Offset,
) -> Result<Result<Duration, String>, String> {
    let mirrors = lane.mirrors.clone();
    let partition = lane.partition.clone();
    let epoch = lane.epoch;
    let behind_ms = mirrors.remote.now_ms().saturating_sub(lane.synced_ms());
    let is_empty = lane.route.as_ref().is_some_and(|it| it.end == partition.log_start());

    // The gaps that a first copy finds can be older than the mirror.
    let was_in_sync = lane.synced_ms() > 0 && !lane.marks().is_first_copy;
    if new_batches.has_gap && was_in_sync && lane.tombstones_ms().is_none() && !lane.may_skip() {
        let end = partition.high_watermark();
        return Ok(Err(format!(
            "the source has deleted records from offset {end} on before they were copied"
        )));
    }

    if is_empty {
        lane.empty_ms = mirrors.remote.now_ms();
    } else if new_batches.has_gap
        && !lane.may_skip()
        && lane.tombstones_ms().is_some_and(|kept| behind_ms > kept && !is_off("tombstones"))
        && let Err(reason) = deletions::pass_gap(lane).await?
    {
        return Ok(Err(reason));
    }

    if let Some(theirs) = new_batches.highest_epoch.filter(|it| *it >= epoch && !is_off("epochs")) {
        mirrors.take(vec![(lane.led(), Step::Pass(theirs.0))]).await.map_err(|it| it.message)?;
        return Err("the source has a new leader epoch".to_owned());
    }

    if new_batches.has_hidden && !partition.delays_delivery() {
        mirrors
            .remote
            .replicas
            .allow_delays(&partition.id().topic)
            .await
            .map_err(|it| it.to_string())?;
        if !partition.delays_delivery() {
            return Ok(Err(
                "the source has delayed records, and the copy cannot have delivery.delay"
                    .to_owned(),
            ));
        }
    }

    let began = lane.now();
    let batches = new_batches.batches;
    let appending =
        mirrors.remote.replicas.cold_reads.run(move || partition.append_mirrored(&batches, epoch));
    let info = match appending.await.map_err(|it| it.to_string())? {
        Ok(appended) => appended.info,
        Err(AppendRefusal::Log(error))
            if !matches!(error, AppendError::Storage(_)) && lane.is_current() =>
        {
            return Ok(Err(format!("the source's batches cannot be copied: {error}")));
        }
        Err(refusal) => return Err(refusal.to_string()),
    };

    let now = lane.now();
    lane.partition.count_in(&info);
    lane.still_since = None;
    lane.served_at = now;
    lane.progress.newest_ms = new_batches.last.map(|it| it.max_timestamp.0).filter(|it| *it > 0);

    if let Some(route) = &mut lane.route {
        route.awaited = route.end;
        route.end = info.log_end;
        route.next = info.log_end;
    }

    let budget = lane.partition.storage().dir.budget();
    Ok(Ok(if info.log_end < source_end {
        budget.pause_after(info.bytes, now.saturating_sub(began), now)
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
        let new_batches = NewBatches::of(&all, Offset(2)).unwrap();
        assert_eq!(
            (&new_batches.batches[..], new_batches.has_gap),
            (&[batch(2), batch(6)].concat()[..], true)
        );
        assert!(!NewBatches::of(&all.slice(..2 * batch(0).len()), Offset(1)).unwrap().has_gap);
        assert_eq!(NewBatches::of(&all, Offset(8)).unwrap(), NewBatches::default());
    }

    #[test]
    fn an_old_record_format_is_named_with_its_cure() {
        // The offset, the size, a checksum, the format, attributes, a timestamp, and neither key nor value.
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
            let reason = NewBatches::of(&message.repeat(count).into(), Offset(7)).unwrap_err();
            assert!(reason.contains("format v1") && reason.contains("MirrorMaker 2"), "{reason}");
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
            let _ = NewBatches::of(&damaged.into(), Offset(1));
        }
    }
}
