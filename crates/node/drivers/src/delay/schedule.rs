//! Drives the timers of one partition in one leader epoch: finds the delayed records in the log,
//! and appends them again when due. A checkpoint is a hidden record that says which timers have
//! fired.
//!
//! Timers count once they are below the last stable offset. Checkpoints count as soon as they are
//! in the log, because a leader never truncates its own. Records may be deleted only once their
//! checkpoints are acknowledged.
//!
//! Everything here may wait for the disk.

use std::sync::Arc;

use coordinators::delay::{
    DelayTimers, HiddenRecord, PendingMessageChange, RecordContent, SelectedTimer, TimerAction,
    TimerCheckpoint, TimerSelection, build_change_batch, build_checkpoint_batch, build_next_batch,
    build_snapshot_batch,
};
use log::AppendOrigin;
use records::{LeaderEpoch, Offset, Record, Timestamp};
use replicas::Node;
use replication::{Partition, PartitionAppendError};
use security::RecordAuthor;

use super::error::{PendingMessageError, ScheduleError};
use super::scan;

/// The most bytes of records that one call of `reappend_records` holds in memory.
const REAPPEND_BYTES_MAX: usize = 8 << 20;

/// The growth of the log after which a snapshot is written. A new leader reads about that much
/// twice.
const SNAPSHOT_INTERVAL_BYTES: usize = 8 << 20;

/// Waiting records of up to this total size are moved to the end of the log, however little space
/// that frees.
const SMALL_MOVE_BYTES: u64 = 1 << 20;

/// The number and size of a partition's delayed records.
#[derive(Clone, Copy, Debug, Default)]
pub struct DelayedBacklog {
    /// Their number.
    pub count: i64,
    /// About how many bytes they take in the log.
    pub bytes: i64,
}

/// The timers of a partition, and how far they match its log.
#[derive(Debug)]
pub(super) struct DelaySchedule {
    partition: Arc<Partition>,
    epoch: LeaderEpoch,
    pub timers: DelayTimers,
    /// Counts the delayed records that were found or appended again. The worker resets it.
    pub handled_count: usize,
    /// All checkpoints that the timers know are below this offset.
    checkpoints_end: Offset,
    /// The number of records that were appended again, and that the replicas have not acknowledged
    /// yet.
    in_flight: usize,
    /// No delayed record waits below this offset, whichever replica leads next.
    first_delayed_offset: Offset,
    /// All change records, which are about half records and recalls, are below this offset.
    changes_end: Offset,
    /// No half record is open below this offset, whichever replica leads next.
    first_half_offset: Offset,
    /// The next `first_half_offset`, and the offset that has to be acknowledged first.
    next_first_half_offset: (Offset, Offset),
    /// An upload waits for everything below this offset.
    move_below: Offset,
    bytes_since_snapshot: usize,
    /// The last snapshot, and the offset that has to be acknowledged for every later leader to have
    /// it.
    snapshot: Option<(DelayTimers, Offset)>,
}

/// Finds the last snapshot of the delayed records' timers in the range `offsets` of a log. Returns
/// the restored timers, and the snapshot's offset.
///
/// The broker also writes other bookkeeping records that consumers do not see. This calls `visit`
/// for all of those after the snapshot, and perhaps some before it, in no fixed order.
fn find_last_snapshot(
    partition: &Arc<Partition>,
    offsets: std::ops::Range<Offset>,
    mut visit: impl FnMut(HiddenRecord<'_>),
) -> Result<Option<(DelayTimers, Offset)>, ScheduleError> {
    // A log can only be read forwards, so this searches ever larger ranges before its end.
    let mut restored = None;
    let mut to = offsets.end;
    let mut width = 16_i64;
    while to > offsets.start && restored.is_none() {
        let from = (to - width).max(offsets.start);
        scan::for_each_broker_record(partition, from..to, |hidden| match hidden {
            HiddenRecord::Snapshot(bytes, offset) => {
                // An unreadable snapshot leaves the one before it in force.
                restored = DelayTimers::from_snapshot(bytes, offset)
                    .map(|timers| (timers, offset))
                    .or(restored.take());
            }
            other => visit(other),
        })?;
        to = from;
        width = width.saturating_mul(2);
    }
    Ok(restored)
}

/// The offset ranges that delayed delivery no longer needs. They are in the part of the log that
/// `timers` has read. They have neither a waiting delayed record nor an open half record (an
/// uncommitted transactional message).
fn unneeded_ranges_of(timers: &DelayTimers) -> Vec<std::ops::Range<Offset>> {
    let halves = timers
        .pending
        .half_offsets_newest_first()
        .map(|offset| offset..offset.next());
    let waiting = log::OffsetSet::from_iter(
        timers
            .waiting_ranges()
            .filter(|range| !range.is_empty())
            .chain(halves),
    );
    let scanned = Offset::ZERO..timers.scanned_end();
    if scanned.is_empty() {
        Vec::new()
    } else {
        waiting.gaps(&scanned).collect()
    }
}

impl DelaySchedule {
    /// Rebuilds a partition's schedule of delayed records, by reading the log from the last
    /// snapshot of its timers on.
    ///
    /// The log has two more kinds of bookkeeping records. Checkpoints say which delayed records are
    /// delivered. Changes open or end RocketMQ's transactional messages, or cancel delayed ones.
    pub fn load(
        partition: Arc<Partition>,
        epoch: LeaderEpoch,
    ) -> Result<DelaySchedule, ScheduleError> {
        let log = partition.log()?;
        let start = log.log_start();
        let end = log.log_end();
        let mut checkpoints = DelayTimers::default();
        // Deleted records count as delivered.
        checkpoints.apply_checkpoint(TimerCheckpoint::all_below(start));

        let mut has_changes = false;
        let restored = find_last_snapshot(&partition, start..end, |hidden| match hidden {
            HiddenRecord::Checkpoint(checkpoint) => checkpoints.apply_checkpoint(checkpoint),
            HiddenRecord::Change(..) => has_changes = true,
            HiddenRecord::Snapshot(..) | HiddenRecord::Waiting(..) => {}
        })?;

        let snapshot = restored.as_ref().map(|(timers, _)| (timers.clone(), end));
        let (mut timers, snapshot_offset) = restored.unwrap_or((DelayTimers::default(), start));
        if has_changes {
            // Unlike checkpoints, changes have to be applied in order, which takes a second pass.
            scan::for_each_broker_record(&partition, snapshot_offset..end, |hidden| {
                if let HiddenRecord::Change(change, offset) = hidden {
                    timers.pending.apply(change, offset);
                }
            })?;
        }

        timers.copy_checkpoints_from(&checkpoints);
        // Nothing is known to be acknowledged yet. So all offsets from `start` on count as needed,
        // until the replicas have the log up to `end`.
        let mut schedule = DelaySchedule {
            partition,
            epoch,
            timers,
            handled_count: 0,
            checkpoints_end: end,
            in_flight: 0,
            first_delayed_offset: start,
            changes_end: end,
            first_half_offset: start,
            next_first_half_offset: (start, end),
            move_below: start,
            bytes_since_snapshot: 0,
            snapshot,
        };
        schedule.catch_up()?;
        Ok(schedule)
    }

    /// The offset below which no record waits any more, whichever replica leads next.
    pub fn first_waiting_offset(&self) -> Offset {
        self.first_delayed_offset.min(self.first_half_offset)
    }

    /// The offset ranges that no leader will read again for delayed delivery. A new one begins at
    /// the last snapshot of the timers, and goes back only for the records that waited then.
    ///
    /// Empty until that snapshot is acknowledged.
    pub fn unneeded_ranges(&self) -> Vec<std::ops::Range<Offset>> {
        let acknowledged = self
            .snapshot
            .as_ref()
            .filter(|(_, end)| self.partition.ack_outcome(*end, self.epoch) == Some(Ok(())));
        acknowledged.map_or_else(Vec::new, |(timers, _)| unneeded_ranges_of(timers))
    }

    /// The offset ranges of a mirrored partition that delayed delivery does not need. A mirror runs
    /// no timers, so this goes by the last snapshot of them that it has copied from its source.
    pub fn unneeded_ranges_of_mirror(
        partition: &Arc<Partition>,
        start: Offset,
    ) -> Result<Vec<std::ops::Range<Offset>>, ScheduleError> {
        let restored = find_last_snapshot(partition, start..partition.high_watermark(), |_| {})?;
        Ok(restored.map_or_else(Vec::new, |(timers, _)| unneeded_ranges_of(&timers)))
    }

    /// Makes the next step write a snapshot of the delayed records' timers, if that may let
    /// retention delete records in `offsets`. Returns whether it will.
    ///
    /// `offsets` begins where a claim holds the log start back. A snapshot helps unless the last
    /// one reaches the range's end. It shows the gaps between waiting records, which can be freed.
    pub fn plan_snapshot(&mut self, offsets: std::ops::Range<Offset>) -> bool {
        let snapshot_end = self
            .snapshot
            .as_ref()
            .map_or(Offset::ZERO, |(timers, _)| timers.scanned_end());
        let is_worth_it =
            !offsets.is_empty() && snapshot_end < offsets.end.min(self.timers.scanned_end());
        if is_worth_it {
            self.bytes_since_snapshot = SNAPSHOT_INTERVAL_BYTES;
        }
        is_worth_it
    }

    /// All change records are below this offset.
    pub fn changes_end(&self) -> Offset {
        self.changes_end
    }

    /// Appends a record that stores `change`, and applies the change to the schedule. Returns the
    /// record's offset.
    ///
    /// The change opens, updates or ends a half record (an uncommitted transactional message), or
    /// cancels a delayed record. `record` is the message that goes with it, if any.
    pub fn append_change(
        &mut self,
        change: PendingMessageChange,
        record: Option<&Record<'_>>,
    ) -> Result<Offset, PendingMessageError> {
        let DelaySchedule {
            partition, timers, ..
        } = self;
        if !timers.pending.has_capacity_for(change) {
            return Err(PendingMessageError::PartitionLimitReached);
        }

        let batch = build_change_batch(change, record, partition.new_record_timestamp())
            .map_err(ScheduleError::from)?;
        let appended = match change {
            // The limits of the topic and the disk apply to new records.
            PendingMessageChange::Half(_) => {
                partition.append(&batch, AppendOrigin::Client, partition.min_in_sync())?
            }
            _ => partition.append_delayed(&batch, self.epoch)?,
        };
        if appended.epoch != self.epoch {
            return Err(PartitionAppendError::NotLeader.into());
        }

        timers.pending.apply(change, appended.info.first_offset);
        self.changes_end = appended.end_offset;
        Ok(appended.info.first_offset)
    }

    /// Reads the new part of the log up to the last stable offset, and adds a timer for each
    /// delayed record. Then advances the offsets below which retention may delete, as far as the
    /// replicas have acknowledged.
    ///
    /// Returns whether the replicas have acknowledged all checkpoints, which are the hidden records
    /// that say which timers have fired.
    pub fn catch_up(&mut self) -> Result<bool, ScheduleError> {
        let DelaySchedule {
            partition,
            timers,
            handled_count,
            ..
        } = self;
        let is_acknowledged =
            partition.ack_outcome(self.checkpoints_end, self.epoch) == Some(Ok(()));
        let last_stable = partition
            .log()?
            .last_stable_offset(partition.high_watermark());
        let unread = timers.scanned_end()..last_stable;
        self.bytes_since_snapshot +=
            scan::for_each_delayed_record(partition, unread, |timer, _, batch| {
                timers.add(timer, batch.base_offset);
                *handled_count += 1;
            })?;
        timers.advance_scanned_end(last_stable);
        if is_acknowledged {
            self.first_delayed_offset = timers.first_waiting_offset();
            self.in_flight = 0;
        }
        // A cancelled (recalled) record may have been moved to the end of the log. Keep its recall
        // until all such copies have been read.
        if last_stable >= self.checkpoints_end {
            timers.forget_recalls();
        }

        // The offset of the first open half record (uncommitted transactional message) may advance
        // only once the changes that led to it are acknowledged. Under load, the latest change
        // never is. So first try the value from an earlier call.
        let latest = (
            timers
                .pending
                .oldest_half_offset()
                .unwrap_or(last_stable)
                .min(last_stable),
            self.changes_end,
        );
        for (first_half, changes_end) in [self.next_first_half_offset, latest] {
            if partition.ack_outcome(changes_end, self.epoch) == Some(Ok(())) {
                self.first_half_offset = first_half;
                self.next_first_half_offset = latest;
            }
        }
        Ok(is_acknowledged)
    }

    /// Counts the delayed records that consumers cannot read yet, including those whose delivery is
    /// not acknowledged, and estimates their size.
    pub fn backlog(&mut self) -> Result<DelayedBacklog, ScheduleError> {
        self.catch_up()?;
        let count = self.timers.count_waiting(|range, visit| {
            scan::for_each_delayed_record(&self.partition, range, |timer, _, _| visit(timer))
                .map(drop)
        })?;
        let bytes = self
            .timers
            .bytes_below(Offset::MAX)
            .try_into()
            .unwrap_or(i64::MAX);
        Ok(DelayedBacklog {
            count: count + i64::try_from(self.in_flight).unwrap_or(0),
            bytes,
        })
    }

    /// Discards all delayed records that are not due yet, by appending a checkpoint that says that
    /// they are done. Returns their count and size.
    pub fn discard(&mut self) -> Result<DelayedBacklog, ScheduleError> {
        let mut backlog = self.backlog()?;
        // Records whose delivery is under way are not discarded.
        backlog.count -= i64::try_from(self.in_flight).unwrap_or(0);
        if backlog.count > 0 {
            let checkpoint = TimerCheckpoint::all_below(self.timers.scanned_end());
            self.append_checkpoint_batch(&build_checkpoint_batch(
                checkpoint,
                self.partition.now(),
            )?)?;
            self.timers.apply_checkpoint(checkpoint);
        }
        // The response then waits until the checkpoint is acknowledged.
        self.changes_end = self.changes_end.max(self.checkpoints_end);
        Ok(backlog)
    }

    /// Decides whether to move the waiting delayed records below `end` to the end of the log, so
    /// that the `blocked_bytes` behind them can be uploaded to tiered storage. Returns whether the
    /// next steps move records.
    ///
    /// A move has to free twice what it copies. Otherwise a log full of waiting records would be
    /// copied again for every upload.
    pub fn plan_move(&mut self, end: Offset, blocked_bytes: u64) -> bool {
        if self.timers.bytes_below(end) <= SMALL_MOVE_BYTES.max(blocked_bytes / 2) {
            self.move_below = self.move_below.max(end.min(self.timers.scanned_end()));
        }
        self.has_to_move()
    }

    fn has_to_move(&self) -> bool {
        self.timers.first_waiting_offset() < self.move_below
    }

    /// Delivers some of the delayed records that are due. Moves those that block an upload to
    /// tiered storage to the end of the log. Also writes a snapshot of the timers once the log has
    /// grown enough.
    ///
    /// Returns when to call again if the high watermark does not move before. `None` means only
    /// when it moves.
    pub fn step(
        &mut self,
        node: &Node,
        now: Timestamp,
    ) -> Result<Option<Timestamp>, ScheduleError> {
        if !self.catch_up()? {
            // A backlog is delivered no faster than the replicas store it.
            return Ok(None);
        }

        let checkpoints_end_before = self.checkpoints_end;
        // Simulation tests may use the second, tiny interval.
        if self.bytes_since_snapshot
            >= env::scheduler::limit_or_tiny(SNAPSHOT_INTERVAL_BYTES, 2 << 10)
        {
            self.append_checkpoint_batch(&build_snapshot_batch(&self.timers, now)?)?;
            self.snapshot = Some((self.timers.clone(), self.checkpoints_end));
            self.bytes_since_snapshot = 0;
        }

        self.reappend_records(node, TimerAction::Fire(now))?;
        if self.has_to_move() {
            self.reappend_records(node, TimerAction::Move(self.move_below))?;
        }
        if self.checkpoints_end != checkpoints_end_before {
            // Something was appended, and its acknowledgement will move the high watermark.
            return Ok(None);
        }

        // The calls above may have found that nothing waits any more in some offset ranges from an
        // old snapshot.
        self.first_delayed_offset = self.timers.first_waiting_offset();
        Ok(self.timers.next_due())
    }

    /// Reads up to `REAPPEND_BYTES_MAX` of the delayed records that `action` selects, and appends
    /// them again: as visible copies if they are due, or still hidden in order to move them to the
    /// end of the log.
    fn reappend_records(&mut self, node: &Node, action: TimerAction) -> Result<(), ScheduleError> {
        let mut selection = TimerSelection::new(&mut self.timers, action, REAPPEND_BYTES_MAX);
        let id = self.partition.id();
        let topic_partition = (&*id.topic, id.index);
        while let Some(range) = selection.next_range() {
            scan::for_each_delayed_record(&self.partition, range, |timer, record, batch| {
                if selection.is_recalled(timer) {
                    // The record's delivery was cancelled. It gets no copy, but the checkpoint
                    // still has to mark it as done.
                    selection.offer(timer, || (RecordContent::RECALLED, 0));
                } else {
                    selection.offer(timer, || {
                        RecordContent::copy_delayed(record, batch, topic_partition, timer.offset)
                    });
                }
            })?;
        }

        let mut selected = selection.finish();
        if let TimerAction::Fire(now) = action {
            self.postpone_denied(node, &mut selected, now);
        }

        self.handled_count += selected.len();
        self.in_flight += selected.len();
        let mut remaining = selected.as_slice();
        while let Some(batch) = build_next_batch(
            &mut remaining,
            action,
            self.partition.new_record_timestamp(),
        ) {
            self.append_checkpoint_batch(&batch?)?;
        }
        Ok(())
    }

    /// Postpones each due record whose producer an ACL now denies writing to the topic. Such a
    /// record was acknowledged, so it is kept until the denial is removed. Reports the last such
    /// denial to operators.
    fn postpone_denied(
        &self,
        node: &Node,
        due: &mut [SelectedTimer<RecordContent>],
        now: Timestamp,
    ) {
        let config = node.config();
        let image = node.image();
        let topic = &self.partition.id().topic;

        let mut last_denial = None;
        for SelectedTimer { content, .. } in due {
            let Some(author) = content.author().and_then(RecordAuthor::decode) else {
                continue;
            };
            if let Some(denial) = author.denying_acl(&config.security, image.policy(), topic) {
                content.postpone(now);
                last_denial = Some(denial);
            }
        }

        if let Some(denial) = last_denial {
            let reason =
                format!("a delayed message of {topic} waits, because of the ACL '{denial}'");
            replicas::refusals::record_limit_hit("kafka", &reason);
        }
    }

    /// Appends a batch with a checkpoint or a snapshot, and remembers the offset that has to be
    /// acknowledged.
    fn append_checkpoint_batch(&mut self, batch: &[u8]) -> Result<(), ScheduleError> {
        self.checkpoints_end = self.partition.append_delayed(batch, self.epoch)?.end_offset;
        Ok(())
    }
}
